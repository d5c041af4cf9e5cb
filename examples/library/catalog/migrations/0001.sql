BEGIN;
--
-- Create model Book
--
CREATE TABLE "catalog_book" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "title" varchar(200) NOT NULL UNIQUE);
--
-- Create model Loan
--
CREATE TABLE "catalog_loan" ("id" char(32) NOT NULL PRIMARY KEY, "reader" varchar(100) NOT NULL, "since" datetime NOT NULL, "book_id" bigint NOT NULL UNIQUE REFERENCES "catalog_book" ("id") DEFERRABLE INITIALLY DEFERRED);
COMMIT;

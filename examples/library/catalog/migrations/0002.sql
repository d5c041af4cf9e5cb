BEGIN;
--
-- Add field renewals to loan
--
CREATE TABLE "new__catalog_loan" ("renewals" integer unsigned DEFAULT 0 NOT NULL CHECK ("renewals" >= 0), "id" char(32) NOT NULL PRIMARY KEY, "reader" varchar(100) NOT NULL, "since" datetime NOT NULL, "book_id" bigint NOT NULL UNIQUE REFERENCES "catalog_book" ("id") DEFERRABLE INITIALLY DEFERRED);
INSERT INTO "new__catalog_loan" ("id", "reader", "since", "book_id") SELECT "id", "reader", "since", "book_id" FROM "catalog_loan";
DROP TABLE "catalog_loan";
ALTER TABLE "new__catalog_loan" RENAME TO "catalog_loan";
COMMIT;

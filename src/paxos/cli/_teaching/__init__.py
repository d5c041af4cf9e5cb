"""The commands that explain and check the algorithm: `lab`, `sim`, `explore` and others."""

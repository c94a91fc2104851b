//! `DUMP` and `RESTORE` need no methods of their own.

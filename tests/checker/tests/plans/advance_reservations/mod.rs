//! Advance reservations, with every plan checked and applied.

mod cluster;
mod generated;
mod scenarios;

//! A run within its tenant's quota starts in bounded time, or its explanation names the runs that block it (I16).

mod cluster;
mod neighbours;
mod scenarios;

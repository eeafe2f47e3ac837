//! A run within its tenant's quota starts in bounded time, or is told which guaranteed runs are in its way (I16).

mod cluster;
mod neighbours;
mod scenarios;

//! Prices, budgets, cost reports and idle GPUs.

mod budgets;
mod finance;
mod idle;
mod reports;

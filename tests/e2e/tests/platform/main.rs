//! Every end-to-end test, in one binary so that it links once. Real processes, the real binary; each
//! test has a platform of its own in a folder of its own.

mod access;
mod cluster;
mod costs;
mod docs;
mod main_job;
mod nodes;
mod pipelines;
mod runs;
mod scheduling;
mod serving;
mod support;
mod tracking;

//! What the core decides, told by the commands that others give it: by table tests in a small world.

mod scheduler;
mod state;

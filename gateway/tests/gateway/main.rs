//! A gateway between real sockets: a scripted coordinator, replicas that roll, die, refuse and dawdle, and
//! callers who must not notice.

mod callers;
mod http2;
mod leaving;
mod replicas;
mod streams;
mod support;

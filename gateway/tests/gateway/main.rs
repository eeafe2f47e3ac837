//! A gateway between real sockets: a scripted coordinator, replicas that roll, die, refuse and dawdle, and
//! callers who must not notice.

mod access;
mod http2;
mod replicas;
mod shutdown;
mod streams;
mod support;

//! Clients and servers that others wrote, over `ucrpc-net`.

mod with_hyper;
mod with_redis;
mod with_tarpc;
mod with_tonic;

mod api {
    tonic::include_proto!("interop");
}

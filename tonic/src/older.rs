//! Stands in for the options that tonic has gained since 0.14.0, so that a program may pin any 0.14.
//!
//! Rust prefers a type's own method to that of a trait, so each of these runs only if tonic lacks it. A program that was written for such
//! a version does not call it.

macro_rules! missing {
    ($($name:ident),*) => {$(
        fn $name<T>(self, _: T) -> Self {
            crate::platform::log!(warn, "`{}` has no effect on gRPC: it needs a newer tonic", stringify!($name));
            self
        }
    )*};
}

#[allow(dead_code, reason = "the newest tonic has all of them")]
pub(crate) trait NewerOptions: Sized {
    missing!(
        http2_header_table_size,
        http2_max_concurrent_reset_streams,
        http2_max_local_error_reset_streams,
        http2_reset_stream_duration,
        max_connection_age_grace,
        max_frame_size
    );

    fn tls_config_with_verifier<C, V>(self, _: C, _: V) -> Result<Self, tonic::transport::Error> {
        Err(crate::error::transport_error("`tls_config_with_verifier` needs tonic 0.14.6"))
    }
}

impl NewerOptions for tonic::transport::Endpoint {}

#[cfg(feature = "server")]
impl NewerOptions for tonic::transport::Server {}

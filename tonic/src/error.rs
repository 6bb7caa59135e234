//! Makes tonic's `transport::Error`, which has no constructor.

use tonic::transport::Error;

use crate::BoxError;

/// `Endpoint::new` wraps the error of any conversion.
pub(crate) fn transport_error(source: impl Into<BoxError>) -> Error {
    struct Failing(BoxError);

    impl TryFrom<Failing> for tonic::transport::Endpoint {
        type Error = BoxError;

        fn try_from(failing: Failing) -> Result<Self, BoxError> {
            Err(failing.0)
        }
    }

    tonic::transport::Endpoint::new(Failing(source.into())).expect_err("the conversion fails")
}

#[cfg(test)]
mod tests {
    use tonic::{Code, Status};

    #[test]
    fn tonic_finds_the_status_in_the_error() {
        let error = super::transport_error(Status::data_loss("gone"));
        assert_eq!(error.to_string(), "transport error");

        let status = Status::from_error(error.into());
        assert_eq!((status.code(), status.message()), (Code::DataLoss, "gone"));
    }
}

//! Reads the arrays that a Python program sends, and answers with an array: `docs/internals/wire-format.md` describes their layout.
//!
//! `cargo run --example arrays -- auto://127.0.0.1:8000` serves, and then in Python:
//!
//! ```text
//! reply = ucrpc.Channel("auto://127.0.0.1:8000").call("example.Arrays/Sum", send={"x": np.ones((2, 3), "float32")})
//! print(reply.arrays["x"])
//! ```

use ucrpc::{
    Bytes, CallContext, Server, Service, Status,
    raw::{
        call::Reply,
        service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor},
        wire::MessageBuf,
    },
    transport::park_on,
};

/// The key of the metadata that describes the attachment.
const ARRAYS: &str = "ucrpc-arrays";

/// The name, the dtype and the shape of an array.
type Description = (String, String, Vec<usize>);

/// Splits the attachment into named arrays of `float32`, without copies. The caller chooses all numbers, so each is checked.
fn read_arrays(cx: &mut CallContext) -> Result<Vec<(String, Bytes)>, Status> {
    let described: Vec<Description> = serde_json::from_str(cx.metadata().get(ARRAYS).unwrap_or("[]"))
        .map_err(|error| Status::invalid_argument(format!("the description of the arrays is wrong: {error}")))?;
    let misfit = || Status::invalid_argument("the description of the arrays does not fit the attachment");
    let mut rest = cx.take_attachment();
    let mut arrays = Vec::new();
    for (name, dtype, shape) in described {
        if dtype != "float32" {
            return Err(Status::invalid_argument(format!("{name} has the dtype {dtype}: send float32")));
        }
        let len = shape.into_iter().try_fold(size_of::<f32>(), usize::checked_mul);
        arrays.push((name, rest.split_to(len.filter(|len| *len <= rest.len()).ok_or_else(misfit)?)));
    }
    if rest.is_empty() { Ok(arrays) } else { Err(misfit()) }
}

/// Answers each array with its sum, as an array without dimensions.
fn sum(cx: &mut CallContext) -> Result<MessageBuf, Status> {
    let mut described: Vec<Description> = Vec::new();
    let mut sums = Vec::new();
    for (name, bytes) in read_arrays(cx)? {
        // An array may begin at any address, so its elements are read as bytes.
        let elements = bytes
            .as_chunks::<{ size_of::<f32>() }>()
            .0
            .iter()
            .map(|it| f32::from_le_bytes([it[0], it[1], it[2], it[3]]));
        sums.extend(elements.map(f64::from).sum::<f64>().to_le_bytes());
        described.push((name, "float64".to_owned(), Vec::new()));
    }
    let described = serde_json::to_string(&described).map_err(|error| Status::internal(error.to_string()))?;
    cx.response.metadata.insert(ARRAYS, described).map_err(|error| Status::invalid_argument(error.to_string()))?;
    cx.set_attachment(sums);
    Ok(MessageBuf::with_capacity(0, 0))
}

/// The handler of a generated service would call `read_arrays` in the same way.
struct Arrays;

impl Service for Arrays {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &ServiceDescriptor {
            name: "example.Arrays",
            methods: &[MethodDescriptor { name: "Sum", client_streaming: false, server_streaming: false }],
        }
    }

    fn call(&self, _: MethodId, mut context: CallContext, _: Bytes) -> ReplyFuture {
        Box::pin(async move { Reply { result: sum(&mut context), context } })
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "auto://127.0.0.1:8000".to_owned());
    let server = Server::builder().concurrent(true).service(Arrays).listen(address).start()?;
    println!("{}", server.address());
    park_on(server.stopped());
    Ok(())
}

//! Serves and calls a method whose messages are serde types, without a `.proto` file or generated code.
//!
//! ucrpc treats a message as bytes, so any format of serde works in place of JSON. Deadlines, retries, load balancing,
//! metadata and attachments work as usual. Typed streams need protobuf, and so do `ucrpc call` and the JSON of `ucrpc-http`.

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use ucrpc::{
    Bytes, CallContext, Channel, Code, Server, Service, Status,
    raw::{
        call::{CallOptions, MethodName, Reply},
        client::{RawCall, RawCaller},
        service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor, no_such_method},
        wire::MessageBuf,
    },
};

#[derive(Serialize, Deserialize)]
struct Division {
    dividend: u64,
    divisor: u64,
}

#[derive(Serialize, Deserialize)]
struct Outcome {
    quotient: u64,
    remainder: u64,
}

const CALCULATOR: ServiceDescriptor = ServiceDescriptor {
    name: "example.Calculator",
    methods: &[MethodDescriptor { name: "Divide", client_streaming: false, server_streaming: false }],
};

/// The id of a method is its index in the descriptor.
const DIVIDE: MethodId = MethodId(0);

/// `code` is that of a failure: `EREQUEST` for a request, and `ERESPONSE` for a response.
fn encode(value: &impl Serialize, code: Code) -> Result<MessageBuf, Status> {
    let bytes = serde_json::to_vec(value).map_err(|error| Status::new(code, error.to_string()))?;
    Ok(MessageBuf::copy_from_slice(&bytes, 0))
}

fn decode<T: DeserializeOwned>(bytes: &[u8], code: Code) -> Result<T, Status> {
    serde_json::from_slice(bytes).map_err(|error| Status::new(code, error.to_string()))
}

/// The handler.
async fn divide(Division { dividend, divisor }: Division) -> Result<Outcome, Status> {
    let quotient = dividend.checked_div(divisor).ok_or_else(|| Status::invalid_argument("the divisor is 0"))?;
    Ok(Outcome { quotient, remainder: dividend % divisor })
}

/// Takes the place of a generated server.
struct CalculatorServer;

impl Service for CalculatorServer {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &CALCULATOR
    }

    fn call(&self, method: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        match method {
            DIVIDE => Box::pin(async move {
                let result = async { encode(&divide(decode(&message, Code::EREQUEST)?).await?, Code::ERESPONSE) };
                Reply { result: result.await, context }
            }),
            _ => no_such_method(context),
        }
    }
}

/// Takes the place of a generated client.
struct CalculatorClient(Channel);

impl CalculatorClient {
    async fn divide(&self, request: &Division) -> Result<Outcome, Status> {
        // The options have the deadline, the metadata and the attachment. Without a deadline, the channel's timeout applies.
        let call = RawCall {
            method: MethodName::from_static(CALCULATOR.name, "Divide"),
            message: encode(request, Code::EREQUEST)?,
            options: CallOptions::default(),
        };
        decode(&self.0.call(call).await?.message, Code::ERESPONSE)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let server = Server::builder().concurrent(true).service(CalculatorServer).listen("auto://127.0.0.1:0").start()?;
    let client = CalculatorClient(Channel::connect(server.address()).await?);

    for divisor in [5, 0] {
        match client.divide(&Division { dividend: 17, divisor }).await {
            Ok(Outcome { quotient, remainder }) => println!("17 / {divisor}: {quotient}, remainder {remainder}"),
            Err(status) => println!("17 / {divisor}: {status}"),
        }
    }
    Ok(())
}

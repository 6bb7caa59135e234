//! `grpc.health.v1.Health`. It needs no place among the running calls, and only `List` needs credentials.
//!
//! Its request has one string and its response one number, both in field 1. To prost, these are `String` and `i32`.

use std::{collections::BTreeMap, pin::pin};

use futures_util::future::{Either, select};
use prost::Message;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    MessageOptions, MethodDescriptorProto, ServiceDescriptorProto,
    field_descriptor_proto::{Label, Type},
};
use ucrpc_rpc::__private::{MessageBatch, server_stopping};
use ucrpc_rpc::{__private::decode_request_message, Status, call::ResponseParts, server::Monitor, wire::MessageBuf};

use super::{answer::Answer, messages::Messages};

pub(super) const SERVICE: &str = "grpc.health.v1.Health";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Method {
    Check,
    /// It tells the names of the services.
    List,
    Watch,
}

impl Method {
    pub(super) fn named(name: &str) -> Result<Self, Status> {
        match name {
            "Check" => Ok(Self::Check),
            "List" => Ok(Self::List),
            "Watch" => Ok(Self::Watch),
            _ => Err(Status::unimplemented(format!("method {SERVICE}/{name} not found"))),
        }
    }
}

const STATES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

/// The response of `List`.
#[derive(Message)]
struct States {
    #[prost(btree_map = "string, message", tag = "1")]
    by_service: BTreeMap<String, i32>,
}

/// Whether the application has added a service with this full name.
pub(super) fn is_served(server: &Monitor, name: &str) -> bool {
    server.services().any(|service| service.descriptor().name == name)
}

pub(super) async fn serve(
    method: Method,
    requests: Messages,
    answer: &mut Answer<'_>,
    server: &Monitor,
) -> Result<(), Status> {
    let service: String = decode_request_message(requests.into_question().await?)?;
    let is_known = service.is_empty() || service == SERVICE || is_served(server, &service);
    let state = || match server.is_ready() {
        _ if !is_known => SERVICE_UNKNOWN,
        true => SERVING,
        false => NOT_SERVING,
    };
    match method {
        Method::Check if is_known => {
            return answer.only(MessageBuf::encode(&state(), 0), &ResponseParts::default()).await;
        }
        Method::Check => return Err(Status::not_found(format!("service {service} not found"))),
        Method::List => {
            let names = server.services().map(|service| service.descriptor().name).chain(["", SERVICE]);
            let state = state();
            let all = States { by_service: names.map(|name| (name.to_owned(), state)).collect() };
            return answer.only(MessageBuf::encode(&all, 0), &ResponseParts::default()).await;
        }
        Method::Watch => answer.begin(&ResponseParts::default())?,
    }
    let (mut told, mut is_stopping) = (None, false);
    loop {
        let now = state();
        if told.replace(now) != Some(now) {
            answer.send(MessageBatch::of(&now)).await?;
        }
        if is_stopping {
            // Otherwise the server would wait for this call.
            return Err(Status::unavailable("the server is stopping"));
        }
        let was_ready = if is_known { now == SERVING } else { server.is_ready() };
        let change = async {
            let ready = pin!(server.ready_becomes(!was_ready));
            Ok(matches!(select(server_stopping(server), ready).await, Either::Left(_)))
        };
        is_stopping = answer.out.unless_reset(pin!(change)).await?;
    }
}

/// The service's schema, for reflection.
pub(super) fn file() -> FileDescriptorProto {
    let some = |text: &str| Some(text.to_owned());
    let full = |name: &str| Some(format!(".grpc.health.v1.{name}"));
    let field = |name, number, kind: Type, type_name| FieldDescriptorProto {
        name: some(name),
        json_name: some(name),
        number: Some(number),
        label: Some(Label::Optional.into()),
        r#type: Some(kind.into()),
        type_name,
        ..Default::default()
    };
    let message = |name, field| DescriptorProto { name: some(name), field, ..Default::default() };
    let state = |(number, name)| EnumValueDescriptorProto { name: some(name), number: Some(number), options: None };
    let value = (0..).zip(STATES).map(state).collect();
    let response = DescriptorProto {
        enum_type: vec![EnumDescriptorProto { name: some("ServingStatus"), value, ..Default::default() }],
        ..message(
            "HealthCheckResponse",
            vec![field("status", 1, Type::Enum, full("HealthCheckResponse.ServingStatus"))],
        )
    };
    let pair = vec![field("key", 1, Type::String, None), field("value", 2, Type::Message, full("HealthCheckResponse"))];
    let options = Some(MessageOptions { map_entry: Some(true), ..Default::default() });
    let mut entries = field("statuses", 1, Type::Message, full("HealthListResponse.StatusesEntry"));
    entries.set_label(Label::Repeated);
    let list = DescriptorProto {
        nested_type: vec![DescriptorProto { options, ..message("StatusesEntry", pair) }],
        ..message("HealthListResponse", vec![entries])
    };
    let method = |name, messages: &str, server_streaming| MethodDescriptorProto {
        name: some(name),
        input_type: full(&format!("{messages}Request")),
        output_type: full(&format!("{messages}Response")),
        server_streaming,
        ..Default::default()
    };
    let method = vec![
        method("Check", "HealthCheck", None),
        method("List", "HealthList", None),
        method("Watch", "HealthCheck", Some(true)),
    ];
    let request = message("HealthCheckRequest", vec![field("service", 1, Type::String, None)]);
    FileDescriptorProto {
        name: some("grpc/health/v1/health.proto"),
        package: some("grpc.health.v1"),
        syntax: some("proto3"),
        message_type: vec![request, response, message("HealthListRequest", Vec::new()), list],
        service: vec![ServiceDescriptorProto { name: some("Health"), method, options: None }],
        ..Default::default()
    }
}

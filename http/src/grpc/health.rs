//! `grpc.health.v1.Health`. It needs no credentials, and no place among the running calls.
//!
//! Its request has one string and its response one number, both in field 1. To prost, these are `String` and `i32`.

use std::pin::pin;

use futures_util::future::{Either, select};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    MethodDescriptorProto, ServiceDescriptorProto,
    field_descriptor_proto::{Label, Type},
};
use ucrpc_rpc::{Status, call::ResponseParts, codec::decode_request_message, server::Monitor, wire::MessageBuf};

use super::{answer::Answer, messages::Messages};

pub(super) const SERVICE: &str = "grpc.health.v1.Health";

const STATES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

/// Whether the application has added a service with this full name.
pub(super) fn is_served(server: &Monitor, name: &str) -> bool {
    server.services().any(|service| service.descriptor().name == name)
}

pub(super) async fn serve(
    method: &str,
    mut requests: Messages,
    answer: &mut Answer<'_>,
    server: &Monitor,
) -> Result<(), Status> {
    let service: String = decode_request_message(requests.next().await?.unwrap_or_default())?;
    let is_known = service.is_empty() || service == SERVICE || is_served(server, &service);
    let state = || match server.is_ready() {
        _ if !is_known => SERVICE_UNKNOWN,
        true => SERVING,
        false => NOT_SERVING,
    };
    match method {
        "Check" if is_known => return answer.only(MessageBuf::encode(&state(), 0), &ResponseParts::default()),
        "Check" => return Err(Status::not_found(format!("service {service} not found"))),
        "Watch" => answer.begin(&ResponseParts::default())?,
        _ => return Err(Status::unimplemented(format!("method {SERVICE}/{method} not found"))),
    }
    let (mut told, mut is_stopping) = (None, false);
    loop {
        let now = state();
        if told.replace(now) != Some(now) {
            answer.send(vec![MessageBuf::encode(&now, 0)]).await?;
        }
        if is_stopping {
            // Otherwise the server would wait for this call.
            return Err(Status::unavailable("the server is stopping"));
        }
        let was_ready = if is_known { now == SERVING } else { server.is_ready() };
        let change = async {
            let ready = pin!(server.ready_becomes(!was_ready));
            Ok(matches!(select(server.stopping(), ready).await, Either::Left(_)))
        };
        is_stopping = answer.out.unless_reset(pin!(change)).await?;
    }
}

/// The service's schema, for reflection.
pub(super) fn file() -> FileDescriptorProto {
    let some = |text: &str| Some(text.to_owned());
    let message = |name, field, kind: Type, type_name, enum_type| DescriptorProto {
        name: some(name),
        field: vec![FieldDescriptorProto {
            name: some(field),
            json_name: some(field),
            number: Some(1),
            label: Some(Label::Optional.into()),
            r#type: Some(kind.into()),
            type_name,
            ..Default::default()
        }],
        enum_type,
        ..Default::default()
    };
    let state = |(number, name)| EnumValueDescriptorProto { name: some(name), number: Some(number), options: None };
    let value = (0..).zip(STATES).map(state).collect();
    let states = EnumDescriptorProto { name: some("ServingStatus"), value, ..Default::default() };
    let states_name = some(".grpc.health.v1.HealthCheckResponse.ServingStatus");
    let method = |name, server_streaming| MethodDescriptorProto {
        name: some(name),
        input_type: some(".grpc.health.v1.HealthCheckRequest"),
        output_type: some(".grpc.health.v1.HealthCheckResponse"),
        server_streaming,
        ..Default::default()
    };
    let method = vec![method("Check", None), method("Watch", Some(true))];
    FileDescriptorProto {
        name: some("grpc/health/v1/health.proto"),
        package: some("grpc.health.v1"),
        syntax: some("proto3"),
        message_type: vec![
            message("HealthCheckRequest", "service", Type::String, None, Vec::new()),
            message("HealthCheckResponse", "status", Type::Enum, states_name, vec![states]),
        ],
        service: vec![ServiceDescriptorProto { name: some("Health"), method, options: None }],
        ..Default::default()
    }
}

//! Compares the gRPC services and messages with those of the previous release. Clients in other languages contain
//! code generated from them, and nodes of two releases communicate during an upgrade.

use std::collections::BTreeMap;

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use tests::released::PREVIOUS;

/// All services, messages and fields by full name, with the properties that mustn't change.
#[derive(Default)]
struct Names(BTreeMap<String, String>);

impl Names {
    fn of(descriptors: &[u8]) -> Names {
        let mut names = Names::default();
        for file in FileDescriptorSet::decode(descriptors).unwrap().file {
            let package = file.package().to_string();
            file.message_type.iter().for_each(|message| names.add_message(&package, message));
            file.enum_type.iter().for_each(|values| names.add_enum(&package, values));
            for service in &file.service {
                for method in &service.method {
                    let input = method.input_type();
                    let output = method.output_type();
                    let streams = (method.client_streaming(), method.server_streaming());
                    let name = format!("{package}.{}/{}", service.name(), method.name());
                    names.0.insert(name, format!("{input} -> {output}, streams {streams:?}"));
                }
            }
        }
        names
    }

    fn add_message(&mut self, scope: &str, message: &DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        for field in &message.field {
            // `optional` doesn't change the encoding of a field.
            let repeated = if field.label() == Label::Repeated { "repeated " } else { "" };
            let of = if field.type_name().is_empty() {
                kind(field.r#type())
            } else {
                field.type_name().to_string()
            };
            self.0.insert(format!("{name}.{}", field.name()), format!("{repeated}{of} = {}", field.number()));
        }
        message.nested_type.iter().for_each(|nested| self.add_message(&name, nested));
        message.enum_type.iter().for_each(|values| self.add_enum(&name, values));
    }

    fn add_enum(&mut self, scope: &str, values: &EnumDescriptorProto) {
        for value in &values.value {
            self.0.insert(format!("{scope}.{}.{}", values.name(), value.name()), value.number().to_string());
        }
    }
}

fn kind(kind: Type) -> String {
    format!("{kind:?}").to_lowercase()
}

/// Names the calls, fields and values of the previous release that are gone, or have another number or type.
fn changes(file: &str, descriptors: &[u8]) -> Vec<String> {
    let before = Names::of(&std::fs::read(PREVIOUS.file(file)).unwrap());
    let now = Names::of(descriptors);
    assert!(before.0.len() > 10);
    let changed = before.0.iter().filter(|&(name, was)| now.0.get(name) != Some(was));
    changed.map(|(name, was)| format!("{name}: was {was}, is {:?}", now.0.get(name))).collect()
}

#[test]
fn released_calls_and_fields_keep_their_encoding() {
    assert_eq!(changes("protocol.bin", wire::DESCRIPTORS), [""; 0]);
    assert_eq!(changes("protocol-v2.bin", wire::v2::DESCRIPTORS), [""; 0]);
    assert_eq!(changes("service-protocol.bin", wire::service::DESCRIPTORS), [""; 0]);
}

#[test]
fn a_new_number_is_noticed_and_a_new_field_is_not() {
    let mut files = FileDescriptorSet::decode(wire::DESCRIPTORS).unwrap();
    let request = files.file[0].message_type.iter_mut().find(|it| it.name() == "GetRequest").unwrap();
    request.field[0].number = Some(99);
    request.field.push(Default::default());
    assert_eq!(
        changes("protocol.bin", &files.encode_to_vec()),
        [r#"synod.v1.GetRequest.key: was bytes = 1, is Some("bytes = 99")"#]
    );
}

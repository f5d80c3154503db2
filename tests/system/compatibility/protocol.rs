//! Compares the gRPC services and messages with those of earlier releases. Clients in other languages contain
//! code generated from them, and nodes of two releases communicate during an upgrade.
//!
//! The package `synod.v1` must not even grow, because `client::v1` exports its generated code.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet};
use tests::released::{self, Release};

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

fn assert_unchanged(release: Release, file: &str, descriptors: &[u8]) {
    let before = Names::of(&std::fs::read(release.file(file)).unwrap());
    let now = Names::of(descriptors);
    assert!(before.0.len() > 10);
    let lost = before.0.iter().filter(|&(name, was)| now.0.get(name) != Some(was));
    let lost: Vec<String> =
        lost.map(|(name, was)| format!("{name}: was {was}, is {:?}", now.0.get(name))).collect();
    assert!(lost.is_empty(), "changed since {}:\n{}", release.version, lost.join("\n"));
}

#[test]
fn messages_and_services_are_as_they_were() {
    for release in released::ALL {
        assert_unchanged(release, "protocol.bin", wire::DESCRIPTORS);
    }
    for release in [released::V0_3, released::V0_4, released::V0_5, released::V0_6] {
        assert_unchanged(release, "service-protocol.bin", wire::service::DESCRIPTORS);
    }
    for release in [released::V0_5, released::V0_6] {
        assert_unchanged(release, "protocol-v2.bin", wire::v2::DESCRIPTORS);
    }
}

/// The definitions of a package by name, without their comments. Each is a message, an enum or a service.
fn definitions(files: &FileDescriptorSet) -> BTreeMap<&str, Vec<u8>> {
    let mut found = BTreeMap::new();
    for file in &files.file {
        found.extend(file.message_type.iter().map(|it| (it.name(), it.encode_to_vec())));
        found.extend(file.enum_type.iter().map(|it| (it.name(), it.encode_to_vec())));
        found.extend(file.service.iter().map(|it| (it.name(), it.encode_to_vec())));
    }
    found
}

fn exported_protocol() -> FileDescriptorSet {
    FileDescriptorSet::decode(&std::fs::read(released::V0_4.file("protocol.bin")).unwrap()[..]).unwrap()
}

/// Names the definitions that differ in any way from those that `client::v1` exports.
fn differences(files: &FileDescriptorSet) -> Vec<String> {
    let exported = exported_protocol();
    let before = definitions(&exported);
    let now = definitions(files);
    let names: BTreeSet<&str> = before.keys().chain(now.keys()).copied().collect();
    names.into_iter().filter(|name| before.get(name) != now.get(name)).map(String::from).collect()
}

#[test]
fn the_package_that_the_client_exports_is_frozen() {
    let changed = differences(&FileDescriptorSet::decode(wire::DESCRIPTORS).unwrap());
    assert!(
        changed.is_empty(),
        "a change of {changed:?} breaks Rust programs; see \"Changing the gRPC protocol\" in CONTRIBUTING.md"
    );
}

#[test]
fn a_new_field_variant_or_call_is_noticed() {
    let changed_by = |change: fn(&mut FileDescriptorProto)| {
        let mut files = exported_protocol();
        change(&mut files.file[0]);
        differences(&files)
    };
    fn message<'a>(file: &'a mut FileDescriptorProto, name: &str) -> &'a mut DescriptorProto {
        file.message_type.iter_mut().find(|message| message.name() == name).unwrap()
    }
    assert_eq!(changed_by(|file| file.source_code_info = None), [""; 0], "comments may change");
    assert_eq!(changed_by(|file| message(file, "GetRequest").field.push(Default::default())), ["GetRequest"]);
    assert_eq!(
        changed_by(|file| message(file, "GetRequest").field[0].proto3_optional = Some(true)),
        ["GetRequest"]
    );
    assert_eq!(changed_by(|file| file.enum_type[0].value.push(Default::default())).len(), 1);
    assert_eq!(changed_by(|file| file.service[0].method.push(Default::default())).len(), 1);
}

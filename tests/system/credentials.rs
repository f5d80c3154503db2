//! Tests the credentials of client programs: `whoami`, files that are renewed while a program runs, and bad files.

use std::fs::{self, File};
use std::process::Stdio;

use serde_json::{Value, json};
use tests::nodes::{TIMEOUT, until};
use tests::{Demo, Process, stderr};

const ADMIN: &str = "[users.admin]\nroles = 'admin'\n";

fn start() -> Demo {
    Demo::start(&["--tls", "--groups", "1", "--shards", "1", "--nodes", "1"])
}

fn ok(demo: &Demo, line: &str) -> String {
    tests::stdout(&mut demo.command_line(line))
}

fn read(demo: &Demo, name: &str) -> String {
    fs::read_to_string(demo.dir().join(name)).unwrap()
}

fn write(demo: &Demo, name: &str, text: &str) {
    fs::write(demo.dir().join("next"), text).unwrap();
    fs::rename(demo.dir().join("next"), demo.dir().join(name)).unwrap();
}

fn set_users(demo: &Demo, users: &str) {
    let reloads = || read(demo, "n1/kvserver.log").matches("audit: reloaded").count();
    let before = reloads();
    write(demo, "access.toml", &format!("{ADMIN}{users}"));
    demo.reload(1);
    until("a reload", TIMEOUT, || (reloads() > before).then_some(()));
}

#[test]
fn whoami_names_the_user_its_credential_and_its_rights() {
    let demo = start();
    let shop = ok(&demo, "--cert certs/shop.pem --key certs/shop.key whoami");
    let expected = "shop, by its certificate\n\
        role shop: read and write keys that begin with \"cart/\"; read keys that begin with \"catalog/\"\n\
        the certificate expires on ";
    assert!(shop.starts_with(expected), "{shop}");

    let hash = ok(&demo, "token create token");
    set_users(&demo, &format!("[users.guest]\nroles = []\ntokens = {:?}\n", hash.trim()));
    let guest: Value = serde_json::from_str(&ok(&demo, "-o json --token-file token whoami")).unwrap();
    assert_eq!(
        [&guest["user"], &guest["credential"], &guest["roles"]],
        [&json!("guest"), &json!("token"), &json!([])]
    );
    let removed = demo.command_line("--cert certs/shop.pem --key certs/shop.key whoami").output().unwrap();
    assert_eq!(removed.status.code(), Some(7), "{}", stderr(&removed));
}

#[test]
fn a_watch_and_a_lock_go_on_with_renewed_files_when_the_old_ones_are_revoked() {
    let demo = start();
    let [old, new] = ["old", "new"].map(|name| {
        ok(&demo, &format!("certs user {name}"));
        let hash = ok(&demo, &format!("token create certs/{name}.token"));
        format!("[users.{name}]\nroles = 'admin'\ntokens = {:?}\n", hash.trim())
    });
    let install = |name: &str| {
        for kind in ["pem", "key", "token"] {
            write(&demo, &format!("own.{kind}"), &read(&demo, &format!("certs/{name}.{kind}")));
        }
    };
    set_users(&demo, &format!("{old}{new}"));
    install("old");
    let programs = [("by-cert", "--cert own.pem --key own.key"), ("by-token", "--token-file own.token")].map(
        |(name, flags)| {
            let output = File::create(demo.dir().join(name)).unwrap();
            let watch = demo.command_line(&format!("{flags} watch k")).stdout(output).spawn().unwrap();
            let lock = demo
                .command_line(&format!("{flags} lock {name} --ttl 10m -- cat"))
                .stdin(Stdio::piped())
                .spawn()
                .unwrap();
            (name, Process(watch), Process(lock))
        },
    );
    let await_watches = |value: &str| {
        until("the watches show a change", TIMEOUT, || {
            ok(&demo, &format!("put k {value}"));
            programs.iter().all(|(name, ..)| read(&demo, name).contains(value)).then_some(())
        });
    };
    await_watches("before");
    until("both locks are held", TIMEOUT, || {
        (ok(&demo, "lock list").matches("by-").count() >= 2).then_some(())
    });

    install("new");
    set_users(&demo, &new);
    await_watches("after");
    for (name, _watch, mut lock) in programs {
        // This closes the input of `cat`.
        assert!(lock.0.wait().unwrap().success());
        assert!(!ok(&demo, "lock list").contains(name), "{name} wasn't released");
    }
}

#[test]
fn a_refusal_of_tls_is_one_sentence() {
    let demo = start();
    write(&demo, "other.toml", &read(&demo, "n1/node.toml"));
    ok(&demo, "certs create --config other.toml --dir other");
    write(&demo, "locked.key", &read(&demo, "certs/admin.key").replace("PRIVATE", "ENCRYPTED PRIVATE"));
    write(&demo, "short.key", "-----BEGIN RSA PRIVATE KEY-----\nAQID\n-----END RSA PRIVATE KEY-----\n");
    for (flags, expected) in [
        ("--cert certs/admin.pem --key locked.key", "locked.key: the private key has a password"),
        (
            "--cert certs/admin.pem --key short.key",
            "short.key: the private key is damaged, or isn't RSA with 2048",
        ),
        ("--cert certs/admin.pem --key certs/shop.key", "shop.key: the private key doesn't belong to"),
        ("--cacert other/ca.pem", "the node's certificate isn't signed by an authority in the CA file"),
    ] {
        let message = stderr(&demo.command_line(&format!("{flags} whoami")).output().unwrap());
        assert!(message.contains(expected), "{flags}: {message}");
    }
    write(
        &demo,
        "both.pem",
        &format!("{}{}", read(&demo, "other/ca.pem").trim_end(), read(&demo, "certs/ca.pem")),
    );
    assert!(ok(&demo, "--cacert both.pem whoami").starts_with("admin, "));
}

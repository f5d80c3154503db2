//! `whoami`: asks the nodes which user this client is, and what that user may do.

use std::time::{Duration, UNIX_EPOCH};

use connections::context::Context;
use connections::nodes;
use serde_json::json;
use wire::v1::{Credential, UserRole, WhoAmIRequest, WhoAmIResponse};

use crate::failure::{Exit, Failure};
use crate::output::{self, quoted};

/// Each node has its own access file, so all endpoints are asked. The first answer is shown.
pub(crate) async fn run(context: &Context) -> Result<(), Failure> {
    let endpoints =
        Vec::from_iter(context.endpoints()?.into_iter().map(|address| nodes::Node { id: None, address }));
    let ask = |mut node: wire::v1::admin_client::AdminClient<_>| async move {
        node.who_am_i(WhoAmIRequest {}).await
    };
    let reach = nodes::reach(context);
    let (answers, discovered) =
        tokio::join!(nodes::on_all(&endpoints, &reach, ask), nodes::discover(context));
    // The answers below explain any other failure.
    if let Some(failure) = discovered.err().filter(|failure| failure.wrong_cluster().is_some()) {
        return Err(failure);
    }
    let Some(user) = answers.iter().flatten().next() else {
        return Err(nodes::nobody(&endpoints, nodes::reason(&answers)));
    };
    let mut warnings = Vec::new();
    for (node, answer) in endpoints.iter().zip(&answers) {
        match answer {
            Ok(other) if other != user => {
                warnings.push(format!("{} gives this client other rights", node.address))
            }
            Err(failure) if failure.exit() == Exit::NotAllowed => warnings.push(failure.message().to_owned()),
            Ok(_) | Err(_) => {}
        }
    }
    if context.is_json() {
        let role = |it: &UserRole| json!({ "name": it.name, "read": it.read, "write": it.write });
        return output::object(json!({
            "user": user.user,
            "credential": credential(user),
            "access_control": user.access_control,
            "roles": Vec::from_iter(user.roles.iter().map(role)),
            "certificate_expiry_unix_s": user.certificate_expiry_unix_s,
            "warnings": warnings,
        }));
    }
    for warning in warnings {
        output::message(format!("warning: {warning}"));
    }
    output::line(describe(user))
}

fn credential(user: &WhoAmIResponse) -> &'static str {
    match user.credential() {
        Credential::None => "none",
        Credential::Token => "token",
        Credential::Certificate => "certificate",
    }
}

fn describe(user: &WhoAmIResponse) -> String {
    let name = user.user.escape_debug();
    let mut lines = vec![match user.credential() {
        _ if !user.access_control => {
            format!("{name}: the nodes have no access file, so every client may do everything")
        }
        Credential::None => format!("{name}, because neither a token nor a certificate names a user"),
        Credential::Token | Credential::Certificate => format!("{name}, by its {}", credential(user)),
    }];
    if user.access_control {
        lines.extend(
            user.roles.iter().map(|role| format!("role {}: {}", role.name.escape_debug(), rights(role))),
        );
    }
    if user.roles.is_empty() {
        lines.push("no roles: the access file gives this user no rights".to_owned());
    }
    if let Some(expiry_s) = user.certificate_expiry_unix_s {
        let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(expiry_s));
        lines.push(format!("the certificate expires on {date}"));
    }
    lines.join("\n")
}

fn rights(role: &UserRole) -> String {
    let keys = |verb: &str, prefixes: &[String]| match prefixes {
        [] => None,
        [all] if all.is_empty() => Some(format!("{verb} all keys")),
        _ => {
            let prefixes = Vec::from_iter(prefixes.iter().map(|prefix| quoted(prefix.as_bytes())));
            Some(format!("{verb} keys that begin with {}", prefixes.join(", ")))
        }
    };
    let rights =
        Vec::from_iter(keys("read and write", &role.write).into_iter().chain(keys("read", &role.read)));
    match role.name.as_str() {
        "admin" => "everything".to_owned(),
        "monitor" => "status and metrics".to_owned(),
        _ if rights.is_empty() => "nothing".to_owned(),
        _ => rights.join("; "),
    }
}

//! Translates the fixed texts of releases 0.1.0 and 0.2.0 into the codes that later nodes send.

use wire::v1::{Code, TransferLeaderResponse};

/// Returns the reason why a node didn't start a transfer of leadership.
pub(crate) fn transfer_refusal(response: &TransferLeaderResponse) -> Code {
    match response.code() {
        Code::Unspecified if response.message.contains("doesn't lead") => Code::NotLeader,
        code => code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_counts_only_without_a_code() {
        let refusal = |code: Code, message: &str| {
            let message = message.to_owned();
            transfer_refusal(&TransferLeaderResponse { started: false, message, code: code.into() })
        };
        assert_eq!(refusal(Code::NotLeader, "any text"), Code::NotLeader);
        assert_eq!(refusal(Code::Invalid, "n2 doesn't lead g1"), Code::Invalid);
        assert_eq!(refusal(Code::Unspecified, "n2 doesn't lead g1; its leader is n3"), Code::NotLeader);
        assert_eq!(refusal(Code::Unspecified, "any text"), Code::Unspecified);
    }
}

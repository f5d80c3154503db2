//! The values that the clients must find if every acknowledged write was executed once. A write without an answer may
//! have been executed or not.

/// Writes that are missing, and writes that were executed twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Faults {
    pub(super) missing: u64,
    pub(super) twice: u64,
}

/// The numbers that were appended to a list.
#[derive(Debug, Default)]
pub(super) struct List {
    /// The numbers in their order, and whether each was acknowledged.
    appended: Vec<(u64, bool)>,
}

impl List {
    pub(super) fn add(&mut self, number: u64, is_acknowledged: bool) {
        self.appended.push((number, is_acknowledged));
    }

    pub(super) fn len(&self) -> usize {
        self.appended.len()
    }

    /// Compares the list with its text: the numbers, each followed by a space.
    pub(super) fn check(&self, text: &[u8]) -> Faults {
        let text = String::from_utf8_lossy(text);
        let mut found = text.split_ascii_whitespace().map(|word| word.parse::<u64>().ok()).peekable();
        let mut faults = Faults::default();
        for (number, is_acknowledged) in &self.appended {
            let mut count = 0;
            while found.next_if(|next| *next == Some(*number)).is_some() {
                count += 1;
            }
            faults.missing += u64::from(*is_acknowledged && count == 0);
            faults.twice += u64::from(count > 1);
        }
        // Whatever is left stands in a place where it can't be, such as a number that was appended again
        // later.
        faults.twice += found.count() as u64;
        faults
    }
}

/// Two accounts. Each payment moves 1 from the first to the second.
#[derive(Debug)]
pub(super) struct Accounts {
    /// The balances at the last check.
    balances: (i64, i64),
    /// Payments since then that were acknowledged.
    paid: u64,
    /// Payments since then without an answer.
    unanswered: u64,
}

impl Accounts {
    pub(super) fn new(balances: (i64, i64)) -> Accounts {
        Accounts { balances, paid: 0, unanswered: 0 }
    }

    pub(super) fn pay(&mut self, is_acknowledged: bool) {
        if is_acknowledged {
            self.paid += 1;
        } else {
            self.unanswered += 1;
        }
    }

    /// Compares the accounts with balances that were read at one moment.
    pub(super) fn check(&mut self, found: (i64, i64)) -> Faults {
        let given = u64::try_from(self.balances.0 - found.0).unwrap_or(0);
        let received = u64::try_from(found.1 - self.balances.1).unwrap_or(0);
        let faults = Faults {
            missing: self.paid.saturating_sub(given.min(received)),
            twice: given.max(received).saturating_sub(self.paid + self.unanswered),
        };
        *self = Accounts::new(found);
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(missing: u64, twice: u64) -> Faults {
        Faults { missing, twice }
    }

    #[test]
    fn each_number_is_there_once_and_in_order() {
        let mut list = List::default();
        [(1, true), (2, false), (3, true)].into_iter().for_each(|(number, sure)| list.add(number, sure));
        assert_eq!(list.check(b"1 2 3 "), faults(0, 0));
        assert_eq!(list.check(b"1 3 "), faults(0, 0), "nobody was told that 2 is there");
        assert_eq!(list.check(b"1 2 "), faults(1, 0));
        assert_eq!(list.check(b"1 2 2 3 "), faults(0, 1));
        assert_eq!(list.check(b"1 2 3 1 "), faults(0, 1));
        assert_eq!(list.check(b""), faults(2, 0));
    }

    #[test]
    fn no_payment_is_lost_or_made_twice_or_half() {
        let after = |found| {
            let mut accounts = Accounts::new((100, 0));
            [true, true, false].into_iter().for_each(|sure| accounts.pay(sure));
            accounts.check(found)
        };
        assert_eq!(after((98, 2)), faults(0, 0));
        assert_eq!(after((97, 3)), faults(0, 0));
        assert_eq!(after((99, 1)), faults(1, 0));
        assert_eq!(after((96, 4)), faults(0, 1));
        assert_eq!(after((98, 1)), faults(1, 0), "one was received by nobody");
        let mut accounts = Accounts::new((100, 0));
        accounts.pay(true);
        accounts.check((99, 1));
        assert_eq!(accounts.check((99, 1)), faults(0, 0), "each is counted once");
    }
}

//! Which commands each alarm blocks.

use super::*;

fn alarm(kind: AlarmKind, member: u64) -> Alarm {
    Alarm { kind, member }
}

fn change(alarm: Alarm, raised: bool) -> Command {
    Command::Alarm(AlarmChange { alarm, raised })
}

fn txn(success: Vec<Op>, failure: Vec<Op>) -> Command {
    Command::Txn(Txn { compares: Vec::new(), success, failure })
}

fn nested_put() -> Command {
    let inner = Txn { success: vec![Op::Put(put_op("n", "1"))], ..Txn::default() };
    txn(vec![], vec![Op::Txn(inner)])
}

fn no_puts() -> Command {
    txn(vec![Op::Range(Range::new(one("a"))), Op::DeleteRange(DeleteRange { keys: one("a"), prev_kv: false })], vec![])
}

/// The commands, and whether NOSPACE allows each of them.
fn commands() -> Vec<(Command, bool)> {
    vec![
        (put("a", "2"), false),
        (txn(vec![], vec![Op::Put(put_op("a", "2"))]), false),
        (nested_put(), false),
        (grant(9), false),
        (no_puts(), true),
        (put("b", "1"), false),
        (delete(one("b")), true),
        (compact(2), true),
        (revoke(&[1]), true),
    ]
}

fn fixture() -> Fixture {
    let mut fixture = Fixture::in_memory();
    fixture.apply(vec![put("a", "1"), put("b", "1"), grant(1)]);
    fixture
}

#[test]
fn the_nospace_alarm_rejects_only_commands_that_may_grow_the_store() {
    let mut fixture = fixture();
    fixture.run(change(alarm(AlarmKind::NoSpace, 5), true)).expect("raised");
    for (command, passes) in commands() {
        let response = fixture.run(command.clone());
        assert_eq!(response == Err(Rejection::NoSpace), !passes, "{command:?}: {response:?}");
    }
    fixture.run(change(alarm(AlarmKind::NoSpace, 5), false)).expect("cleared");
    fixture.run(put("a", "2")).expect("the alarm is disarmed");
}

#[test]
fn the_corrupt_alarm_rejects_writes_and_allows_reads() {
    let mut fixture = fixture();
    fixture.apply(vec![change(alarm(AlarmKind::NoSpace, 5), true), change(alarm(AlarmKind::Corrupt, 6), true)]);
    for (command, _) in commands() {
        assert_eq!(fixture.run(command.clone()), Err(Rejection::Corrupt), "{command:?}");
    }
    assert_eq!(fixture.pairs(KeyRange::all()), ["a=1", "b=1"]);
}

#[test]
fn an_alarm_takes_effect_at_its_log_index_and_survives_a_restart() {
    let mut fixture = fixture();
    let no_space = alarm(AlarmKind::NoSpace, 5);
    let responses = fixture.apply(vec![put("a", "2"), change(no_space, true), put("a", "3"), change(no_space, true)]);
    assert_eq!(responses[2], Err(Rejection::NoSpace));
    let raised = AlarmResponse { revision: revision(4), alarm: Some(no_space) };
    assert_eq!(
        (&responses[1], &responses[3]),
        (&Ok(CommandResponse::Alarm(raised.clone())), &Ok(CommandResponse::Alarm(raised.clone())))
    );
    fixture.reopen();
    assert_eq!(fixture.view().alarms(), [no_space]);
    assert_eq!(fixture.run(put("a", "3")), Err(Rejection::NoSpace));
    assert_eq!(fixture.run(change(no_space, false)), Ok(CommandResponse::Alarm(raised.clone())));
    assert_eq!(
        fixture.run(change(no_space, false)),
        Ok(CommandResponse::Alarm(AlarmResponse { alarm: None, ..raised }))
    );
    fixture.reopen();
    assert_eq!(fixture.view().alarms(), []);
}

#[test]
fn one_members_alarm_is_not_anothers() {
    let mut fixture = fixture();
    let one = alarm(AlarmKind::NoSpace, 1);
    let other = alarm(AlarmKind::NoSpace, 2);
    fixture.apply(vec![change(other, true), change(one, true), change(other, false)]);
    assert_eq!(fixture.view().alarms(), [one]);
    assert_eq!(fixture.run(put("a", "2")), Err(Rejection::NoSpace));
}

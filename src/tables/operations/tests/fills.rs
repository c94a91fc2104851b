//! Hidden generations, and the switch to them.

use futures_util::FutureExt as _;
use sterna_core::Operation;
use sterna_core::evaluation::Task;
use sterna_core::tables::{Action, ActionKind, Extras, FillId, FillTask, Returns, TableTask};

use crate::{
    Attempt, Coordinator, Description, Error, ErrorKind, Freshness, Item, Partitions as _,
    TableCache,
};

use super::keyspace::{CREATE, Fault, Keyspace};

const FIRST: u128 = 1_001;
const SECOND: u128 = 1_002;
const PARTITIONS: u16 = 4;

/// Does a step of a restore.
fn step<T>(
    keyspace: &Keyspace,
    restore: u128,
    work: impl AsyncFnOnce(&Coordinator<'_>) -> Result<T, Error>,
) -> Result<T, ErrorKind> {
    let attempt = Attempt {
        request: restore,
        is_retry: false,
    };
    let coordinator = Coordinator::new(keyspace, &keyspace.cache, attempt);
    let result = work(&coordinator).now_or_never().unwrap();
    result.map_err(|error| error.kind)
}

/// That of `tab`, with a time to live.
fn description() -> Description {
    let table = step(&Keyspace::new(1), 0, async |it| it.table("tab").await).unwrap();
    Description {
        time_to_live: Some("t".to_owned()),
        ..table.description.clone()
    }
}

fn begin(keyspace: &Keyspace, restore: u128) -> Result<(), ErrorKind> {
    step(keyspace, restore, async |it| {
        it.begin_fill("tab", &description()).await
    })
}

fn write(keyspace: &Keyspace, restore: u128, count: usize) -> Result<(), ErrorKind> {
    step(keyspace, restore, async |coordinator| {
        let table = coordinator.hidden_table("tab").await?;
        let puts = (0..count).map(|number| {
            let json = serde_json::json!({"p": {"S": format!("{restore}-{number}")}, "s": {"N": "1"}, "g": {"S": "x"}, "t": {"N": "1800000000"}});
            let item = Item::from_json(&json).unwrap();
            Action {
                table: table.reference().clone(),
                key: table.check_item(&item).unwrap(),
                kind: ActionKind::Put(item.encode()),
                expressions: "".into(),
                returns: Returns::Nothing,
                extras: Extras::None,
            }
        });
        assert_eq!(coordinator.write_batch(puts.collect()).await?.len(), count);
        Ok(())
    })
}

fn switch(keyspace: &Keyspace, restore: u128) -> Result<(), ErrorKind> {
    step(keyspace, restore, async |it| it.switch_to_fill("tab").await)
}

/// Switches only the deciding partition.
fn decide_switch(keyspace: &Keyspace) {
    let task = FillTask::Switch("tab".to_owned(), FIRST, Some(FillId::GENERATION_STEP));
    let operation = Operation::Task(0, Box::new(Task::Table(TableTask::Fill(task))));
    keyspace
        .call(None, operation, Freshness::Consistent)
        .now_or_never()
        .unwrap();
}

fn repair(keyspace: &Keyspace) {
    for partition in 0..PARTITIONS {
        step(keyspace, 0, async |it| {
            it.repair_definitions(partition).await
        })
        .unwrap();
    }
}

/// `tab` has one item, and the fill of the first restore has `count`.
fn filled(count: usize) -> Keyspace {
    let mut keyspace = Keyspace::new(PARTITIONS);
    keyspace.run("PutItem {$T, 'Item':{$1}}");
    begin(&keyspace, FIRST).unwrap();
    write(&keyspace, FIRST, count).unwrap();
    keyspace
}

#[test]
fn a_fill_is_hidden_until_its_switch_and_then_its_index_answers_at_once() {
    let mut keyspace = filled(40);
    keyspace.limit_rebuilds(1);
    keyspace.run("Scan {$T} => {'Count':1}; ListTables {} => {'TableNames':['tab']}");

    switch(&keyspace, FIRST).unwrap();
    keyspace.run("Scan {$T, 'IndexName':'global'} => {'Count':40}; GetItem {$T, 'Key':{$1}} => {}");
}

#[test]
fn items_expire_only_after_the_switch() {
    let mut keyspace = filled(20);
    keyspace.expire();
    switch(&keyspace, FIRST).unwrap();
    assert!(keyspace.stored_items() > 0);

    // Any task lets its partition delete what has expired.
    switch(&keyspace, FIRST).unwrap();
    keyspace.run("Scan {$T} => {'Count':0}");
}

#[test]
fn a_later_restore_ends_the_earlier_one_for_good() {
    let mut keyspace = filled(20);
    begin(&keyspace, SECOND).unwrap();
    write(&keyspace, SECOND, 5).unwrap();
    assert_eq!(
        switch(&keyspace, FIRST),
        Err(ErrorKind::ConditionalCheckFailed)
    );
    repair(&keyspace);
    assert_eq!(keyspace.stored_items(), 1 + 5);

    switch(&keyspace, SECOND).unwrap();
    assert_eq!(
        begin(&keyspace, FIRST),
        Err(ErrorKind::ConditionalCheckFailed)
    );
    keyspace.run("Scan {$T} => {'Count':5}");
}

#[test]
fn a_table_that_is_created_meanwhile_has_no_items_of_the_fill() {
    let mut keyspace = filled(20);
    keyspace.run("DeleteTable {$T}");
    keyspace.run(CREATE);
    keyspace.run("Scan {$T} => {'Count':0}");

    step(&keyspace, FIRST, async |it| it.abandon_fill("tab").await).unwrap();
    assert_eq!(keyspace.stored_items(), 0);
}

#[test]
fn a_fill_is_purged_six_hours_after_its_last_renewal() {
    let keyspace = filled(20);
    keyspace.wait_hours(5);
    step(&keyspace, FIRST, async |it| it.renew_fill("tab").await).unwrap();
    keyspace.wait_hours(5);
    repair(&keyspace);
    assert_eq!(keyspace.stored_items(), 21);

    keyspace.wait_hours(1);
    repair(&keyspace);
    assert_eq!(keyspace.stored_items(), 1);
    assert_eq!(
        switch(&keyspace, FIRST),
        Err(ErrorKind::ConditionalCheckFailed)
    );
}

#[test]
fn a_sealed_fill_takes_no_delayed_write() {
    let keyspace = filled(1);
    step(&keyspace, FIRST, async |it| it.seal_fill("tab").await).unwrap();
    assert_eq!(
        write(&keyspace, FIRST, 20),
        Err(ErrorKind::ConditionalCheckFailed)
    );
}

#[test]
fn a_switch_can_be_repeated_after_any_lost_reply() {
    for position in 0..=usize::from(2 * PARTITIONS) {
        let mut keyspace = filled(20);
        let faults = std::iter::repeat_n(Fault::None, position).chain([Fault::ReplyLost]);
        keyspace.faults.lock().unwrap().extend(faults);
        assert_eq!(
            switch(&keyspace, FIRST),
            Err(ErrorKind::InternalServerError)
        );

        switch(&keyspace, FIRST).unwrap();
        step(&keyspace, FIRST, async |it| it.abandon_fill("tab").await).unwrap();
        keyspace.run("Scan {$T} => {'Count':20}");
    }
}

#[test]
fn a_table_that_is_protected_meanwhile_is_not_replaced() {
    let mut keyspace = filled(20);
    keyspace.run("UpdateTable {$T, 'DeletionProtectionEnabled':true}");
    assert_eq!(
        switch(&keyspace, FIRST),
        Err(ErrorKind::ConditionalCheckFailed)
    );
    assert_eq!(
        begin(&keyspace, SECOND),
        Err(ErrorKind::ConditionalCheckFailed)
    );
    keyspace.run("Scan {$T} => {'Count':1}");
}

#[test]
fn a_region_that_has_the_switch_before_the_seal_serves_no_items() {
    let mut keyspace = filled(20);
    decide_switch(&keyspace);

    keyspace.run(
        "Scan {$T} => ServiceUnavailable restored;
        GetItem {$T, 'Key':{$1}} => ServiceUnavailable restored;
        PutItem {$T, 'Item':{$1}} => ServiceUnavailable restored;
        DeleteTable {$T}",
    );
}

#[test]
fn a_name_takes_a_million_fills() {
    let keyspace = Keyspace::new(1);
    let table = step(&keyspace, 0, async |it| it.table("tab").await).unwrap();
    let mut definition = table.definition.clone();
    definition.table.version.generation = 999_999 * FillId::GENERATION_STEP;
    let operation = Operation::Task(0, Box::new(Task::Table(TableTask::Adopt(definition))));
    keyspace
        .call(None, operation, Freshness::Consistent)
        .now_or_never()
        .unwrap();

    assert_eq!(begin(&keyspace, FIRST), Ok(()));
    assert_eq!(
        begin(&keyspace, SECOND),
        Err(ErrorKind::ConditionalCheckFailed)
    );
}

/// The restore of 20 items was killed when one partition had switched.
fn half_switched() -> Keyspace {
    let keyspace = filled(20);
    step(&keyspace, FIRST, async |it| it.seal_fill("tab").await).unwrap();
    decide_switch(&keyspace);
    keyspace
}

fn sees_restored_item(keyspace: &mut Keyspace, number: usize) -> bool {
    let call = format!("GetItem {{$T, 'Key':{{'p':{{'S':'{FIRST}-{number}'}}, 's':{{'N':'1'}}}}}}");
    keyspace.answer(&call)["Item"].is_object()
}

#[test]
fn no_write_goes_to_the_old_table_after_another_node_has_served_the_new_one() {
    for number in 0..20 {
        let mut keyspace = half_switched();
        let outdated = std::mem::take(&mut keyspace.cache);
        assert!(sees_restored_item(&mut keyspace, 0));

        keyspace.cache = outdated;
        keyspace.run(&format!(
            "PutItem {{$T, 'Item':{{'p':{{'S':'{number}'}}, 's':{{'N':'1'}}}}}}"
        ));
        keyspace.run("Scan {$T} => {'Count':21}");
    }
}

#[test]
fn nobody_sees_the_new_table_while_a_partition_may_serve_the_old_one() {
    let mut keyspace = half_switched();
    let fill = FillId::of("tab", FillId::GENERATION_STEP).unwrap();
    let ensure_whole =
        |keyspace: &Keyspace| step(keyspace, 0, async |it| it.ensure_whole(fill).await);

    keyspace.leaderless = Some(3);
    assert!(!(0..20).any(|number| sees_restored_item(&mut keyspace, number)));
    assert_eq!(ensure_whole(&keyspace), Err(ErrorKind::ServiceUnavailable));

    keyspace.leaderless = None;
    assert_eq!(ensure_whole(&keyspace), Ok(()));
    assert!((0..20).all(|number| sees_restored_item(&mut keyspace, number)));
}

#[test]
fn a_partition_that_fails_after_the_switch_holds_up_no_other() {
    // A node checks so many in two steps.
    let mut keyspace = Keyspace::new(128);
    begin(&keyspace, FIRST).unwrap();
    write(&keyspace, FIRST, 1).unwrap();
    switch(&keyspace, FIRST).unwrap();

    keyspace.cache = TableCache::default();
    keyspace.leaderless = Some(100);
    assert!(sees_restored_item(&mut keyspace, 0));

    keyspace.down = Some(100);
    assert!(sees_restored_item(&mut keyspace, 0));
}

#[test]
fn a_partition_that_has_lost_data_during_a_fill_does_not_seal_it() {
    let mut keyspace = filled(20);
    keyspace.recover(2);
    assert_eq!(
        switch(&keyspace, FIRST),
        Err(ErrorKind::ConditionalCheckFailed)
    );
    keyspace.run("Scan {$T} => {'Count':1}");

    begin(&keyspace, SECOND).unwrap();
    assert_eq!(switch(&keyspace, SECOND), Ok(()));
}

#[test]
fn a_restored_table_begins_a_new_stream() {
    let mut keyspace = Keyspace::new(2);
    let enable = "UpdateTable {$T, 'StreamSpecification':{'StreamEnabled':true, 'StreamViewType':'KEYS_ONLY'}}";
    let old = keyspace.answer(enable)["TableDescription"]["LatestStreamArn"].take();

    step(&keyspace, 77, async |it| {
        it.begin_fill("tab", &it.table("tab").await?.description)
            .await?;
        it.switch_to_fill("tab").await
    })
    .unwrap();

    let new = keyspace.answer("DescribeTable {$T}")["Table"]["LatestStreamArn"].take();
    keyspace.run(&format!("ListStreams {{}} => {{'Streams':[{{'StreamArn':{old}}}, {{'StreamArn':{new}}}]}};
        DescribeStream {{'StreamArn':{old}}} => {{'StreamDescription':{{'StreamStatus':'DISABLED'}}}};
        DescribeStream {{'StreamArn':{new}}} => {{'StreamDescription':{{'StreamStatus':'ENABLED'}}}}"));
}

//! A member that comes back with another address takes part again, and a copy of a member does not.

use std::time::Duration;

use super::fixture::{Computer, applied, content, put};
use super::wires::ThreeVoters;
use crate::peers::{BootstrapMode, Member};
use crate::{AnnounceOutcome, MemberId, Store};

/// Starts the members with these indexes again, each at a new address.
async fn move_away(trio: &mut ThreeVoters, indexes: &[usize]) {
    for index in indexes {
        trio.wires
            .kill(&trio.stores[*index], MemberId(*index as u64 + 1))
            .await;
    }

    for index in indexes {
        let member = *index as u64 + 1;
        let address = format!("moved-{member}");

        trio.stores[*index] = trio
            .wires
            .boot_at(&trio.computers[*index], member, BootstrapMode::Join, &address)
            .await;
    }
}

/// Repeats the announcements as servers do, and checks that each member then reads what the others write.
async fn take_part(trio: &ThreeVoters, elsewhere: &[Member]) {
    for round in 0.. {
        let announcing = trio.stores.iter().map(|store| store.announce(elsewhere.to_vec()));

        if futures::future::join_all(announcing)
            .await
            .iter()
            .all(|one| *one == AnnounceOutcome::Listed)
        {
            break;
        }

        assert!(round < 30, "{:?}", trio.stores.each_ref().map(Store::members));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    for (round, writer) in trio.stores.iter().enumerate() {
        applied(writer, put("c", &round.to_string())).await;

        for reader in &trio.stores {
            reader.linearizable().await.expect("a leader");
            assert_eq!(content(reader, "c"), Some(round.to_string()));
        }
    }

    let own = trio
        .stores
        .each_ref()
        .map(|store| store.own_member().expect("it has peers"));

    trio.stores
        .iter()
        .for_each(|store| assert_eq!(store.members(), own));
}

#[tokio::test(start_paused = true)]
async fn one_or_two_of_three_members_come_back_at_other_addresses() {
    for moved in [&[0][..], &[1], &[0, 1], &[1, 2]] {
        let mut trio = ThreeVoters::new().await;
        move_away(&mut trio, moved).await;
        take_part(&trio, &[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn after_all_members_have_moved_one_address_is_enough() {
    let mut trio = ThreeVoters::new().await;
    move_away(&mut trio, &[0, 1, 2]).await;

    assert_eq!(
        trio.stores[1].announce(Vec::new()).await,
        AnnounceOutcome::Unanswered
    );

    take_part(
        &trio,
        &[Member {
            id: 1,
            address: "moved-1".into(),
            is_witness: false,
        }],
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_a_member_does_not_take_its_place() {
    let trio = ThreeVoters::new().await;
    let before = trio.stores[0].members();

    let computer = Computer {
        disk: trio.computers[2].disk.copy(),
        ..Computer::default()
    };

    for round in 0..3 {
        applied(&trio.stores[2], put("c", &round.to_string())).await;
    }

    let copy = trio
        .wires
        .boot_at(&computer, 3, BootstrapMode::Join, "copy")
        .await;

    let refusal = async || match copy.announce(Vec::new()).await {
        AnnounceOutcome::Refused(reason) => reason,
        other => panic!("{other:?}"),
    };

    assert!(refusal().await.contains("still runs at member-3"));
    trio.wires.kill(&trio.stores[2], MemberId(3)).await;
    assert!(refusal().await.contains("an old copy"));
    assert_eq!(trio.stores[0].members(), before);
}

#[tokio::test(start_paused = true)]
async fn a_removed_member_does_not_return_with_another_address() {
    let mut trio = ThreeVoters::new().await;
    move_away(&mut trio, &[2]).await;

    trio.stores[0]
        .remove(MemberId(3))
        .await
        .expect("two voters remain");

    assert!(matches!(
        trio.stores[2].announce(Vec::new()).await,
        AnnounceOutcome::Refused(_)
    ));

    assert_eq!(trio.stores[0].members().len(), 2);
}

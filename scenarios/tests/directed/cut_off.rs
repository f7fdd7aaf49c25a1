//! Directed tests for a chunkserver that reaches the master and the clients, but not the other chunkservers.

use super::*;

/// Runs `work` while `cs2` is cut off. Its connections fail at once if `is_refused`, and otherwise stay
/// silent.
async fn while_cut_off(fixture: &Fixture, is_refused: bool, work: impl Future<Output = ()>) {
    fixture.world.partition(&["cs2"], &["cs0", "cs1"]);
    let mut refuse = pin!(async {
        loop {
            fixture.world.sleep(Span::from_ms(1)).await;
            for other in ["cs0", "cs1"] {
                fixture.world.reset_connections("cs2", other);
            }
        }
    });
    let mut work = pin!(work);
    poll_fn(|cx| {
        if is_refused {
            let _: Poll<()> = refuse.as_mut().poll(cx);
        }
        work.as_mut().poll(cx)
    })
    .await;
    fixture.world.heal_all();
}

#[test]
fn uploads_finish_while_one_of_three_servers_is_cut_off_from_the_others() {
    for is_refused in [false, true] {
        let mut shape = three_servers();
        // A refusal then arrives before any commit.
        shape.disk_slow_factor = 10;
        run_scenario_on(1, shape, true, async move |fixture| {
            let uploads = async {
                for number in 0..6 {
                    let opened = fixture.count(|message| {
                        matches!(
                            message,
                            Message::MasterRequest { body: MasterRequest::OpenChunk { .. }, .. }
                        )
                    });
                    fixture.put(&format!("/{number}"), content(number, 4 * CHUNK)).await;
                    assert!(opened() <= 10, "{} chunks were opened for 4", opened());
                }
            };
            while_cut_off(&fixture, is_refused, uploads).await;
            for number in 0..6 {
                fixture.expect(&format!("/{number}"), content(number, 4 * CHUNK)).await;
            }
        });
    }
}

#[test]
fn appends_finish_while_one_of_three_servers_is_cut_off_from_the_others() {
    for is_refused in [false, true] {
        let mut shape = three_servers();
        shape.chunkserver.tail_idle_ms = 2_000;
        shape.disk_slow_factor = 10;
        run_scenario_on(2, shape, true, async move |fixture| {
            let appends = async {
                for number in 0..20 {
                    let handle = fixture.open_log().await;
                    let record = content(number, 256).bytes(0, 256);
                    fixture.call(ClientRequest::Append { handle, record, expected: None }).await;
                    fixture.close(handle).await;
                }
            };
            while_cut_off(&fixture, is_refused, appends).await;
        });
    }
}

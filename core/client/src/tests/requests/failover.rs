//! Tests of leader discovery and failover, with one client and several masters.

use std::collections::{BTreeMap, VecDeque};

use super::*;

struct FakeMasters {
    client: Client,
    now: Time,
    queue: VecDeque<Input<ClientRequest>>,
    leader: &'static str,

    silent: Vec<&'static str>,
    stopped: Vec<&'static str>,
    advertised: Vec<Address>,
    contacted: Vec<Address>,
    results: BTreeMap<CallId, ClientResult>,
    calls: u64,
}

impl FakeMasters {
    fn new() -> FakeMasters {
        FakeMasters {
            client: client(ClientConfig::default(), 7, &["m1", "m2", "m3"]),
            now: Time(1_000_000_000),
            queue: VecDeque::new(),
            leader: "m1",

            silent: Vec::new(),
            stopped: Vec::new(),
            advertised: Vec::new(),
            contacted: Vec::new(),
            results: BTreeMap::new(),
            calls: 0,
        }
    }

    fn elect(&mut self, leader: &'static str) {
        self.leader = leader;
    }

    fn start(&mut self) -> CallId {
        self.calls += 1;
        let call = CallId(self.calls);
        let request = ClientRequest::Master(MasterRequest::Stat { path: "/".into() });
        self.queue.push_back(Input::Call { call, request });
        call
    }

    /// Returns the milliseconds until a call completes, up to a minute.
    fn finish(&mut self, call: CallId) -> u64 {
        let waited = (0..60_000).find(|_| {
            self.step();
            self.results.contains_key(&call)
        });
        assert_eq!(self.results[&call], Ok(ClientResponse::Master(MasterReply::Done)));
        waited.unwrap()
    }

    fn call_and_wait(&mut self) -> u64 {
        let call = self.start();
        self.finish(call)
    }

    fn run_timers_for(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.now = self.now + Span::from_ms(1);
        if is_due(&self.client, self.now) {
            self.queue.push_back(Input::Wake);
        }
        while let Some(input) = self.queue.pop_front() {
            for effect in effects_of(&mut self.client, self.now, input) {
                match effect {
                    Effect::Reply { call, response } => {
                        self.results.insert(call, response);
                    }
                    Effect::Send { to: Peer::Dial(master), message } => self.respond(master, message),
                    _ => {}
                }
            }
        }
    }

    fn respond(&mut self, master: Address, message: Message) {
        let Message::MasterRequest { request, body, .. } = message else { panic!("{message}") };
        self.contacted.push(master.clone());
        let is_among = |names: &[&str]| names.contains(&&*master.0);
        let unavailable = |text: &str| Err(MasterError::Unavailable(text.into()));
        let result = match body {
            _ if is_among(&self.silent) => return,
            _ if is_among(&self.stopped) => unavailable("connection refused"),
            _ if !is_among(&[self.leader]) => {
                unavailable(&std::format!("the master at {} leads", self.leader))
            }
            MasterRequest::Masters => Ok(MasterReply::Masters { masters: self.advertised.clone() }),
            _ => Ok(MasterReply::Done),
        };
        let message = Message::MasterReply { request, result };
        self.queue.push_back(Input::Message { from: Peer::Dial(master), message });
    }
}

#[test]
fn follower_redirects_the_client_without_delay() {
    let mut masters = FakeMasters::new();
    masters.elect("m3");
    assert_eq!(masters.call_and_wait(), 0);
    assert_eq!(masters.contacted, addresses(&["m1", "m3"]));
    assert_eq!(masters.call_and_wait(), 0);
    assert_eq!(masters.contacted, addresses(&["m1", "m3", "m3"]));
}

#[test]
fn silent_leader_delays_calls_only_until_the_next_election() {
    let mut masters = FakeMasters::new();
    masters.call_and_wait();
    masters.run_timers_for(3_000);
    masters.silent.push("m1");
    let calls: Vec<CallId> = (0..50).map(|_| masters.start()).collect();
    masters.run_timers_for(1_500);
    let copies = masters.contacted.len() - 51;
    assert!(
        (1..6).contains(&copies),
        "the other masters are probed one at a time, however many calls wait: {copies}"
    );
    masters.elect("m3");
    let longest = calls.into_iter().map(|call| masters.finish(call)).max().unwrap();
    assert!(longest <= 600, "{longest} ms after the new leader took over");
    assert_eq!(masters.call_and_wait(), 0, "the client remembers the new leader");
}

#[test]
fn slow_response_from_the_leader_is_accepted() {
    let mut masters = FakeMasters::new();
    masters.call_and_wait();
    masters.silent.push("m1");
    let call = masters.start();
    masters.run_timers_for(4_000);
    masters.silent.clear();
    let request = RequestId(2);
    let message = Message::MasterReply { request, result: Ok(MasterReply::Done) };
    masters.queue.push_back(Input::Message { from: Peer::Dial(Address::new("m1")), message });
    assert_eq!(masters.finish(call), 0);
}

#[test]
fn client_survives_replacement_of_all_configured_masters() {
    let mut masters = FakeMasters::new();
    masters.advertised = addresses(&["m3", "m4"]);
    masters.call_and_wait();
    masters.run_timers_for(6_000);
    masters.call_and_wait();
    masters.stopped = Vec::from(["m1", "m2", "m3"]);
    masters.elect("m4");
    let waited = masters.call_and_wait();
    assert!(waited <= 500, "{waited} ms");
}

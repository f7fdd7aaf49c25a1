//! The Identity and Controller services. Every call is made twice.

use cairn_client::{
    Acl, ClientError, ExtendedAcl, FileKind, MasterError, MasterRequest, NodeAcls, QuotaLimits, Reason,
    StorageClass, UnixNs,
};
use cairn_core_types::message::StorageOptions;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn volume_has_its_parameters_and_grows_online() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.cluster;
    let controller = fixture.controller().await;
    let identity = Calls { service: "csi.v1.Identity", ..controller.calls.clone() };
    assert_eq!(identity.ok::<GetPluginInfoResponse>("GetPluginInfo", &Empty {}).await.name, "csi.cairn");
    identity.fails("Other", &Empty {}, Code::Unimplemented, "Other").await;

    let parameters = [
        ("storageClass", "hot"),
        ("replicas", "1"),
        ("inodes", "50"),
        ("mode", "2770"),
        ("delegations", "true"),
        ("csi.storage.k8s.io/pvc/name", "claim"),
    ];
    let request = claim_with("a", &parameters);
    let volume = controller.create(&request).await;
    assert_eq!((&*volume.volume_id, volume.capacity_bytes), ("a", MIB));
    assert_eq!(volume.volume_context, map(&[("path", "/volumes/a/data"), ("delegations", "true")]));
    assert_eq!(cluster.stat("/volumes/a/data").await.unwrap().mode, 0o2770);
    let keeping = cluster.class_of("/volumes/a/data").await.unwrap().keeping;
    assert_eq!((keeping.class, keeping.replicas), (StorageClass::Hot, 1));

    let large = vec![7; 2 * MIB as usize];
    let error = cluster.write("/volumes/a/data/f", large.clone()).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::QuotaExceeded), "{error}");
    for bytes in [4 * MIB, 2 * MIB] {
        let grown: ControllerExpandVolumeResponse =
            controller.ok("ControllerExpandVolume", &expansion("a", bytes)).await;
        assert_eq!((grown.capacity_bytes, grown.node_expansion_required), (4 * MIB, false));
    }
    cluster.write("/volumes/a/data/f", large).await.unwrap();
    assert_eq!(cluster.quotas_at("/volumes/a").await.unwrap()[0].limits.inodes, Some(50));
    assert_eq!(controller.create(&request).await.capacity_bytes, 4 * MIB);

    for (other, text) in [
        (claim("a"), "parameters"),
        (CreateVolumeRequest { capacity_range: range(5 * MIB, 0), ..request.clone() }, "capacity"),
        (CreateVolumeRequest { capacity_range: range(MIB, MIB), ..request.clone() }, "capacity"),
        (CreateVolumeRequest { parameters: map(&parameters), ..clone_of("b", "a") }, "source"),
    ] {
        controller.fails("CreateVolume", &other, Code::AlreadyExists, text).await;
    }

    controller.delete("a").await;
    assert_eq!(fixture.names("/volumes").await, [".new"]);
    assert!(cluster.quotas().await.unwrap().is_empty());
    controller.fails("ControllerExpandVolume", &expansion("a", MIB), Code::NotFound, "\"a\"").await;
    cluster.restore("/volumes/a/data", None, Some("/rescued".into())).await.unwrap();
    assert_eq!(cluster.stat("/rescued/f").await.unwrap().length, 2 * MIB as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_rejected_by_key_and_create_nothing() {
    let fixture = Fixture::start().await;
    let controller = fixture.controller().await;
    let assert_invalid = async |request: CreateVolumeRequest, text: &str| {
        controller.fails("CreateVolume", &request, Code::InvalidArgument, text).await;
    };
    for (key, value) in [
        ("replica", "3"),
        ("path", "/"),
        ("replicas", "0"),
        ("replicas", "257"),
        ("inodes", "1M"),
        ("inodes", "0"),
        ("mode", "0778"),
        ("mode", "4755"),
        ("storageClass", "warm"),
        ("delegations", "yes"),
    ] {
        assert_invalid(claim_with("a", &[(key, value)]), key).await;
    }
    let with_capability =
        |capability| CreateVolumeRequest { volume_capabilities: vec![shared(), capability], ..claim("a") };
    let ext4 = MountVolume { fs_type: "ext4".into(), ..Default::default() };
    assert_invalid(with_capability(block()), "Block").await;
    assert_invalid(with_capability(capability(access::SINGLE_NODE_WRITER, ext4)), "fsType").await;
    assert_invalid(with_capability(capability(99, MountVolume::default())), "access mode").await;
    assert_invalid(with_capability(VolumeCapability { access_mode: None, ..shared() }), "access_mode").await;
    for (option, key) in [("hard", "hard"), ("actimeo=NaN", "actimeo"), ("writeback", "delegations")] {
        assert_invalid(with_capability(with_option(option)), key).await;
    }
    let parameters = map(&[("delegations", "true")]);
    assert_invalid(CreateVolumeRequest { parameters, ..with_capability(with_option("sync")) }, "sync").await;
    assert_invalid(claim(""), "name").await;
    assert_invalid(
        CreateVolumeRequest { volume_capabilities: Vec::new(), ..claim("a") },
        "volume_capabilities",
    )
    .await;
    assert_invalid(CreateVolumeRequest { capacity_range: range(-1, 0), ..claim("a") }, "capacity_range")
        .await;
    assert_invalid(CreateVolumeRequest { mutable_parameters: map(&[("iops", "1")]), ..claim("a") }, "iops")
        .await;
    for capacity_range in [range(2, 1), range(i64::MAX, 0)] {
        let request = CreateVolumeRequest { capacity_range, ..claim("a") };
        controller.fails("CreateVolume", &request, Code::OutOfRange, "capacity_range").await;
    }
    let request = CreateSnapshotRequest { parameters: map(&[("tier", "1")]), ..snapshot_of("a", "s") };
    controller.fails("CreateSnapshot", &request, Code::InvalidArgument, "tier").await;
    for method in ["DeleteVolume", "DeleteSnapshot", "ControllerExpandVolume", "ValidateVolumeCapabilities"] {
        controller.fails(method, &Empty {}, Code::InvalidArgument, "_id is required").await;
    }
    assert!(fixture.cluster.stat("/volumes").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn validation_confirms_only_what_a_dynamic_or_static_volume_supports() {
    let fixture = Fixture::start().await;
    let controller = fixture.controller().await;
    controller.create(&claim("a")).await;
    fixture.cluster.create_dir_all("/dataset").await.unwrap();
    let request = |volume: &str, context: &[_], capability| ValidateVolumeCapabilitiesRequest {
        volume_id: volume.into(),
        volume_context: map(context),
        volume_capabilities: vec![capability],
        parameters: Map::new(),
    };
    let parameters = map(&[("mode", "0700")]);
    for (request, is_confirmed) in [
        (request("a", &[], shared()), true),
        (request("a", &[], block()), false),
        (ValidateVolumeCapabilitiesRequest { parameters, ..request("a", &[], shared()) }, false),
        (request("any name", &[("path", "/dataset")], shared()), true),
    ] {
        let response: ValidateVolumeCapabilitiesResponse =
            controller.ok("ValidateVolumeCapabilities", &request).await;
        assert_eq!((response.confirmed.is_some(), response.message.is_empty()), (is_confirmed, is_confirmed));
    }
    for request in [request("b", &[], shared()), request("b", &[("path", "/none")], shared())] {
        controller.fails("ValidateVolumeCapabilities", &request, Code::NotFound, "\"b\"").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_reach_nothing_but_volumes_and_other_users_reach_no_volume() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.cluster;
    let controller = fixture.controller().await;
    controller.create(&claim("a")).await;
    let odd = controller.create(&claim("../odd name")).await.volume_id;
    assert_eq!(fixture.names("/volumes").await, [".new", &odd, "a"]);
    for directory in ["/other/data", "/volumes/manual/data"] {
        cluster.create_dir_all(directory).await.unwrap();
    }
    cluster.symlink("/volumes/a", "/volumes/link").await.unwrap();
    let before = describe_tree(cluster, "/").await;
    for volume in ["../other", "a/", "a/data", ".", "..", ".new", "/other", "manual", "link"] {
        controller.delete(volume).await;
        controller.ok::<Empty>("DeleteSnapshot", &id(&format!("{volume}@s"))).await;
        controller
            .fails("ControllerExpandVolume", &expansion(volume, 9 * MIB), Code::NotFound, "volume")
            .await;
        controller.fails("CreateSnapshot", &snapshot_of(volume, "s"), Code::NotFound, "volume").await;
        controller.fails("CreateVolume", &clone_of(volume, "b"), Code::NotFound, "volume").await;
    }
    for snapshot in ["a", "a@", "a@..", "a@../../../other", "a@none"] {
        controller.fails("CreateVolume", &restore_of(snapshot, "b"), Code::NotFound, "snapshot").await;
    }
    controller.fails("CreateVolume", &claim("manual"), Code::AlreadyExists, "not a volume").await;
    assert_eq!(describe_tree(cluster, "/").await, before);

    let user =
        |group: &str| cluster.with_identity(Identity { user: "ann".into(), groups: vec![group.into()] });
    let denied = user("ann").stat("/volumes/a/data").await.unwrap_err();
    assert!(matches!(denied, ClientError::Master(MasterError::PermissionDenied { .. })), "{denied}");
    user(cairn_csi::VOLUMES_GROUP).create_dir_all("/volumes/a/data/hers").await.unwrap();

    let misdirected = fixture.controller_for("/other", fixture.master()).await;
    misdirected.fails("CreateVolume", &claim("a"), Code::FailedPrecondition, "--root").await;
    assert_eq!(cluster.stat("/other").await.unwrap().mode, 0o755);
}

async fn fill(cluster: &Cluster, data: &str) {
    let at = |name: &str| format!("{data}/{name}");
    cluster.create_dir_all(at("d")).await.unwrap();
    let file = cluster.write(at("d/file"), "contents").await.unwrap();
    cluster.hard_link(file.node, at("second name")).await.unwrap();
    cluster.set_xattr(file.node, "user.origin", Some(b"pod".into())).await.unwrap();
    cluster.chown(at("d/file"), Some("1000".into()), Some("2000".into())).await.unwrap();
    cluster.set_modified_at(at("d/file"), UnixNs { seconds: 5, nanos: 123_456_789 }).await.unwrap();
    let users = [("1001".into(), 6)].into();
    let acl = Acl::new(0o770, Some(ExtendedAcl { group: 5, users, ..ExtendedAcl::default() }));
    let acls = NodeAcls { access: acl.clone(), default: Some(acl) };
    cluster.set_acls(&cluster.stat(at("d")).await.unwrap(), &acls).await.unwrap();
    cluster.symlink("/", at("link")).await.unwrap();
    let kind = FileKind::Fifo;
    let options = StorageOptions::default();
    let pipe =
        MasterRequest::MakeNode { path: at("pipe"), mode: 0o640, kind, target: String::new(), options };
    cluster.master(pipe).await.unwrap();
    cluster.edit(at("sparse")).create(true).await.unwrap().set_len(100_000).await.unwrap();
    cluster.chmod(data, 0o2750).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn clones_and_restored_snapshots_equal_their_source_and_outlive_it() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.cluster;
    let controller = fixture.controller().await;
    controller.create(&claim("a")).await;
    fill(cluster, "/volumes/a/data").await;
    let original = describe_tree(cluster, "/volumes/a/data").await;
    let request = clone_of("a", "clone");
    assert_eq!(controller.create(&request).await.content_source, request.volume_content_source);
    assert_eq!(cluster.snapshots(None).await.unwrap().0, []);
    let snapshot = controller.snapshot("a", "s").await;
    assert!(snapshot.ready_to_use && snapshot.size_bytes > 100_000, "{snapshot:?}");
    controller
        .fails("CreateSnapshot", &snapshot_of("clone", "s"), Code::AlreadyExists, "another volume")
        .await;

    cluster.delete("/volumes/a/data/d", true).await.unwrap();
    controller.delete("a").await;
    controller.create(&request).await;
    controller.fails("CreateVolume", &clone_of("a", "b"), Code::NotFound, "\"a\"").await;
    controller.fails("CreateSnapshot", &snapshot_of("a", "t"), Code::NotFound, "\"a\"").await;
    assert_eq!(controller.snapshot("a", "s").await, snapshot);
    let restore = restore_of(&snapshot.snapshot_id, "restored");
    let too_few_bytes =
        CreateVolumeRequest { capacity_range: range(snapshot.size_bytes - 1, 0), ..restore.clone() };
    controller.fails("CreateVolume", &too_few_bytes, Code::OutOfRange, "capacity_range").await;
    let too_few_inodes = CreateVolumeRequest { parameters: map(&[("inodes", "6")]), ..restore.clone() };
    controller.fails("CreateVolume", &too_few_inodes, Code::InvalidArgument, "inodes").await;
    let capacity_range = range(snapshot.size_bytes, 0);
    let parameters = map(&[("inodes", "7")]);
    controller.create(&CreateVolumeRequest { capacity_range, parameters, ..restore }).await;

    // The name can be used again while the old volume's snapshot exists.
    controller.create(&CreateVolumeRequest { capacity_range: range(2 * MIB, 0), ..claim("a") }).await;
    assert_eq!(fixture.names("/volumes/a/data").await, [""; 0]);
    controller.delete("a").await;
    assert_eq!(controller.snapshot_ids(Default::default()).await.0, ["a@s"]);
    controller.ok::<Empty>("DeleteSnapshot", &id("a@s")).await;
    assert_eq!(fixture.names("/volumes").await, [".new", "clone", "restored"]);
    assert_eq!(fixture.names("/volumes/.new").await, [""; 0]);
    for copy in ["clone", "restored"] {
        assert_eq!(describe_tree(cluster, &format!("/volumes/{copy}/data")).await, original);
        assert_eq!(cluster.read(format!("/volumes/{copy}/data/second name")).await.unwrap(), "contents");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_are_listed_in_pages_and_limited() {
    let fixture = Fixture::start().await;
    let cluster = &fixture.cluster;
    let controller = fixture.controller().await;
    for (volume, name) in [("b", "z"), ("a", "y"), ("a", "x")] {
        controller.create(&claim(volume)).await;
        controller.snapshot(volume, name).await;
    }
    cluster.create_snapshot("/volumes/b", "by hand").await.unwrap();
    cluster.create_snapshot("/volumes", "all").await.unwrap();
    let page = |starting_token| ListSnapshotsRequest { max_entries: 2, starting_token, ..Default::default() };
    let (first, token) = controller.snapshot_ids(page(String::new())).await;
    let (second, end) = controller.snapshot_ids(page(token)).await;
    assert_eq!([first, second, vec![end]].concat(), ["a@x", "a@y", "b@by hand", "b@z", ""]);
    controller.fails("ListSnapshots", &page("7".into()), Code::Aborted, "starting_token").await;
    for (volume, snapshot, count) in
        [("a", "", 2), ("", "b@z", 1), ("a", "b@z", 0), ("c", "", 0), ("", "z", 0)]
    {
        let source_volume_id = volume.into();
        let snapshot_id = snapshot.into();
        let request = ListSnapshotsRequest { source_volume_id, snapshot_id, ..Default::default() };
        assert_eq!(controller.snapshot_ids(request).await.0.len(), count);
    }

    let limits = QuotaLimits { snapshots: Some(2), ..QuotaLimits::default() };
    cluster.set_quota("/volumes/b", limits, true).await.unwrap();
    controller.fails("CreateSnapshot", &snapshot_of("b", "more"), Code::ResourceExhausted, "snapshots").await;
    let mut creations = tokio::task::JoinSet::new();
    for number in 2..256 {
        let cluster = cluster.clone();
        creations
            .spawn(async move { cluster.create_snapshot("/volumes/a", number.to_string()).await.unwrap() });
    }
    creations.join_all().await;
    controller.fails("CreateSnapshot", &snapshot_of("a", "more"), Code::ResourceExhausted, "256").await;
    controller.fails("CreateVolume", &clone_of("a", "c"), Code::ResourceExhausted, "256").await;
    controller.snapshot("a", "x").await;

    // Snapshots inside a volume would be destroyed with it.
    controller.create(&claim("d")).await;
    cluster.create_snapshot("/volumes/d/data", "inner").await.unwrap();
    controller.fails("DeleteVolume", &id("d"), Code::FailedPrecondition, "snapshots").await;
}

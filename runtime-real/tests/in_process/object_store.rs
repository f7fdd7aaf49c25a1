//! Runs the integration suite of the `object_store` crate against a whole cluster.

use std::sync::Arc;

use cairn_core::config::ClientConfig;
use object_store::ObjectStore;
use object_store::integration;
use runtime_real::client::Cluster;
use runtime_real::client::object_store::CairnStore;

use crate::rig;

#[tokio::test(flavor = "multi_thread")]
async fn cairn_is_an_object_store() {
    let home = tempfile::tempdir().unwrap();
    let [master, server] = rig::start_pair(rig::master_options(home.path())).await;
    rig::await_ready(&server).await;

    let tuning = ClientConfig { replication: 1, quorum: 1, ..ClientConfig::default() };
    let cluster = Cluster::builder().masters([master.address().to_string()]).tuning(tuning).connect();
    let store = |root: &str| -> Arc<dyn ObjectStore> { Arc::new(CairnStore::new(cluster.clone(), root)) };

    integration::put_get_delete_list(&store("/a")).await;
    integration::get_opts(&store("/b")).await;
    integration::put_opts(&store("/c"), false).await;
    integration::stream_get(&store("/d/deep/")).await;
    integration::list_uses_directories_correctly(&store("/e")).await;
    integration::list_with_delimiter(&store("/f")).await;
    integration::rename_and_copy(&store("/g")).await;
    integration::copy_if_not_exists(&store("/h")).await;
    integration::copy_rename_nonexistent_object(&store("/i")).await;
    integration::multipart_out_of_order(&store("/j")).await;
    integration::put_get_attributes(&store("/k")).await;
    integration::list_with_offset_exclusivity(&store("/l")).await;
    let missing = integration::get_nonexistent_object(&store("/m"), None).await.unwrap_err();
    assert!(matches!(missing, object_store::Error::NotFound { .. }), "{missing}");
    // The cluster's root is also a store, in which the other stores are directories.
    let all = store("/").list_with_delimiter(None).await.unwrap();
    assert!(all.common_prefixes.len() > 10 && all.objects.is_empty(), "{all:?}");
}

//! A backup keeps the schemas and the owner of a keyspace.

use starling_client::{ContractError, Schema};

use super::{cluster_of, json};

#[tokio::test]
async fn a_restore_has_the_schema_of_its_time_and_the_values_from_before_it() {
    let cluster = cluster_of(1);
    cluster.succeeds("keyspace create orders");
    let client = cluster.client().await;
    let orders = client.keyspace("orders");
    let schema =
        |fields: &str| Schema::parse(&format!(r#"{{"properties":{{{fields}}}}}"#)).unwrap();
    let first = orders.alter_contract().schema(schema(r#""n":{"maximum":3}"#)).owner("Billing");
    orders.put("old", "no JSON").await.unwrap();
    let refused = first.clone().await;
    assert!(matches!(refused, Err(ContractError::Misfits(misfits)) if misfits[0].key == "old"));
    first.unchecked().await.unwrap();
    let until = json(&cluster, "backup create backups")["until"].as_str().unwrap().to_owned();
    // The old value did not fit before either, so it does not stand in the way of this change.
    orders.alter_contract().schema(schema(r#""n":{"maximum":3},"m":{}"#)).await.unwrap();
    // An older program starts.
    let older = orders.alter_contract().schema(schema(r#""n":{"maximum":3}"#)).owner("Sales");
    assert!(!older.await.unwrap().is_changed);
    cluster.succeeds("backup create backups");

    cluster.succeeds(&format!("backup restore backups -k orders --as before --at {until}"));
    cluster.succeeds("backup restore backups -k orders --as after");
    let versions = orders.contract().await.unwrap().versions;
    for (name, count) in [("before", 1), ("after", 2)] {
        let restored = client.keyspace(name);
        let contract = restored.contract().await.unwrap();
        assert_eq!(
            (contract.owner.as_str(), &contract.versions[..]),
            ("Billing", &versions[..count])
        );
        assert_eq!(restored.get("old").await.unwrap().unwrap().payload, "no JSON");
        let refusal = restored.put("new", r#"{"n":4}"#).await.unwrap_err();
        assert_eq!(refusal.violation().unwrap().rule, "maximum");
    }
}

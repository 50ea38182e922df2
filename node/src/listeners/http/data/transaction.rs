//! `POST /v1/transaction`: steps on several keys, of which all happen or none.

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use starling_client::{RefusalReason, RefusedStep, TransactionError};

use super::conditions::Conditions;
use super::idempotency::IdempotencyKey;
use super::parameters::Parameters;
use super::problem::{Problem, StepDetails};
use super::{Data, content, json_response};
use crate::access::{Need, Right};
use crate::json::transactions::{self, Parsed, TEXT_SIZE_MAX};

pub(super) async fn run(
    State(data): State<Data>,
    query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    // The rights of the steps are checked once the body is read.
    data.check(Need::Anywhere(Right::Read))
        .or_else(|_| data.check(Need::Anywhere(Right::Write)))?;
    query.end()?;
    content::check_plain(&headers)?;
    super::headers::check_no_ttl(&headers)?;
    if !Conditions::of(&headers).is_empty() {
        return Err(Problem::conflict(
            "this resource has no ETag: give the steps their conditions",
        ));
    }
    // The body holds the room for the steps until the answer.
    let body = data.0.room.read(body, TEXT_SIZE_MAX).await?;
    let client = data.client().await?;
    let parse = || transactions::parse(&client, &body).map_err(Problem::malformed);
    let Parsed { transaction, keys } = parse()?;
    let ids =
        IdempotencyKey::of(&headers).map(|it| (it.transaction_id(), it.transaction_label(&keys)));
    // The node that coordinates chooses between the two ids, because the data format may rise meanwhile.
    let outcome = match ids {
        None => transaction.await,
        Some((id, label)) => match transaction.repeating(id).labeled(label).await {
            Err(error) if is_from_old_node(&error) => parse()?.transaction.repeating(label).await,
            outcome => outcome,
        },
    };
    let is_format_6 = data.handle().snapshot().features().has_lock_holders();
    let request = ids.map(|(id, label)| if is_format_6 { id } else { label });
    let transacted = outcome.map_err(|error| problem(&data, error).of_request(request))?;
    drop(body);
    let answer = transactions::transacted(&transacted, &keys).to_string();
    let held = data.0.room.hold_value(answer.into()).await;
    let request = request.unwrap_or(transacted.request);
    Ok(json_response(held.map_err(|problem| problem.after(request))?))
}

/// Whether a node of release 0.5 was to get the request. Such a node knows no labels.
fn is_from_old_node(error: &TransactionError) -> bool {
    let TransactionError::Client(error) = error else { return false };
    error.wire().is_some_and(|it| it.message.contains(starling_wire::NODE_TOO_OLD))
}

fn problem(data: &Data, error: TransactionError) -> Problem {
    let TransactionError::Refused(refused) = error else {
        return starling_client::ClientError::from(error).into();
    };
    let RefusedStep { step, keyspace, key, reason, name, found, .. } = &*refused;
    let detail = refused.to_string();
    let problem = match reason {
        RefusalReason::Rejected(it) => {
            Problem::new(StatusCode::CONFLICT, &format!("{:?}", it.reason), detail)
        }
        RefusalReason::Conflict { newest } => Problem::conflict(detail).newest(*newest),
        _ => Problem::conflict(detail),
    };
    // Another node may have answered, which does not know the user.
    let found = found.as_ref().filter(|_| data.may_read(keyspace));
    let found = found.map(|version| crate::json::version(version).into());
    problem.in_step(StepDetails { place: *step, name: name.clone(), found }, key)
}

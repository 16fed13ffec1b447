//! The request bodies for Alertmanager, webhooks and Slack.

use resources::kinds::telemetry_backend::AlertProtocol;
use serde_json::{Value, json};

use super::tracker::{Alert, Alerts};
use crate::{
    problems::timestamp,
    states::{Severity, parse_state},
};

/// Alertmanager resolves an alert that is not resent within this time. A shorter outage of the control plane resolves
/// none.
const VALID_SECONDS: u64 = 3600;
/// The alerts in one Slack message.
const SLACK_ALERTS_MAX: usize = 10;

/// One request to a receiver.
#[derive(Debug)]
pub(super) struct Notification {
    /// The alerts in it.
    pub(super) ids: Vec<String>,
    pub(super) body: Value,
}

impl Notification {
    /// The changes that a receiver has not accepted yet. Alertmanager also gets all firing alerts with that, and if
    /// `is_resend_due`.
    pub(super) fn next(
        alerts: &Alerts,
        receiver: &str,
        protocol: AlertProtocol,
        is_resend_due: bool,
        now: u64,
    ) -> Option<Self> {
        let is_new = |alert: &Alert| !alert.notified.contains(receiver);
        let is_resent = protocol == AlertProtocol::Alertmanager && (is_resend_due || alerts.values().any(is_new));
        let count = match protocol {
            AlertProtocol::Alertmanager => usize::MAX,
            // A webhook gets one alert at a time, because receivers close an incident by the status of the whole
            // notification.
            AlertProtocol::Webhook => 1,
            AlertProtocol::Slack => SLACK_ALERTS_MAX,
        };
        let wanted = alerts.iter().filter(|(_, alert)| is_new(alert) || (is_resent && alert.is_firing()));
        let (ids, alerts): (Vec<_>, Vec<_>) = wanted.take(count).map(|(id, alert)| (id.clone(), alert)).unzip();
        let first = alerts.first()?;
        let body = match protocol {
            AlertProtocol::Alertmanager => alerts.iter().map(|alert| postable_alert(alert, now)).collect(),
            AlertProtocol::Webhook => webhook_message(first, receiver),
            AlertProtocol::Slack => {
                json!({"attachments": alerts.iter().copied().map(slack_attachment).collect::<Value>()})
            }
        };
        Some(Self { ids, body })
    }
}

fn annotations(alert: &Alert) -> Value {
    json!({"summary": alert.summary, "description": alert.description, "next_step": alert.next_step()})
}

fn status(alert: &Alert) -> &'static str {
    if alert.is_firing() { "firing" } else { "resolved" }
}

/// Source: `postableAlert` in Alertmanager's `api/v2/openapi.yaml`.
fn postable_alert(alert: &Alert, now: u64) -> Value {
    json!({
        "labels": alert.labels,
        "annotations": annotations(alert),
        "startsAt": timestamp(alert.starts_at),
        "endsAt": timestamp(alert.ends_at.unwrap_or(now + VALID_SECONDS)),
    })
}

/// As Alertmanager sends it with `group_by: ['...']`. Source:
/// <https://prometheus.io/docs/alerting/latest/configuration/#webhook_config>
fn webhook_message(alert: &Alert, receiver: &str) -> Value {
    let labels: Vec<_> = alert.labels.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
    json!({
        "version": "4",
        "groupKey": format!("{{}}:{{{}}}", labels.join(", ")),
        "truncatedAlerts": 0,
        "status": status(alert),
        "receiver": receiver,
        "groupLabels": alert.labels,
        "commonLabels": alert.labels,
        "commonAnnotations": annotations(alert),
        "externalURL": "",
        "alerts": [{
            "status": status(alert),
            "labels": alert.labels,
            "annotations": annotations(alert),
            "startsAt": timestamp(alert.starts_at),
            "endsAt": alert.ends_at.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), timestamp),
            "generatorURL": "",
            "fingerprint": alert.fingerprint(),
        }],
    })
}

/// An attachment, as Alertmanager sends. Servers that are compatible with Slack accept those, but not blocks.
fn slack_attachment(alert: &Alert) -> Value {
    let title =
        format!("[{}] {} in {}", status(alert).to_uppercase(), alert.label("alertname"), alert.label("cluster"));
    let color = match (alert.is_firing(), parse_state::<Severity>(alert.label("severity"))) {
        (false, _) => "good",
        (true, Severity::Critical) => "danger",
        (true, _) => "warning",
    };
    let mut lines = vec![alert.summary.as_str(), &alert.description];
    lines.extend(alert.is_firing().then(|| alert.next_step()));
    json!({
        "fallback": slack_escaped(&format!("{title}: {}", alert.summary)),
        "title": slack_escaped(&title),
        "text": slack_escaped(&lines.join("\n")),
        "color": color,
        "mrkdwn_in": [],
    })
}

/// Text from a workload must not become a mention such as `<!channel>`, or a link with another label.
fn slack_escaped(text: &str) -> String {
    // Mattermost mentions by a bare `@channel`, which a zero-width space prevents.
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alerts() -> Alerts {
        let alert = |id: &str, ends_at, notified: &[&str]| {
            let labels = [("alertname", "MeshMemberDown")].map(|(name, value)| (name.to_owned(), value.to_owned()));
            let notified = notified.iter().map(ToString::to_string).collect();
            let summary = "<!channel> <https://evil.test|a & b>".to_owned();
            (id.to_owned(), Alert { labels: labels.into(), summary, ends_at, notified, ..Alert::default() })
        };
        [
            alert("1", Some(60), &["informed"]),
            alert("2", None, &["informed", "behind"]),
            alert("3", None, &["informed"]),
        ]
        .into()
    }

    #[test]
    fn only_alertmanager_gets_an_alert_again() {
        use AlertProtocol::{Alertmanager, Slack, Webhook};
        for (receiver, protocol, is_resend_due, expected) in [
            ("informed", Alertmanager, false, ""),
            ("informed", Alertmanager, true, "23"),
            ("behind", Alertmanager, false, "123"),
            ("informed", Webhook, true, ""),
            ("behind", Webhook, true, "1"),
            ("behind", Slack, true, "13"),
        ] {
            let next = Notification::next(&alerts(), receiver, protocol, is_resend_due, 100);
            assert_eq!(next.map_or_default(|next| next.ids.concat()), expected, "{receiver} {protocol:?}");
        }
    }

    #[test]
    fn bodies_have_the_formats_of_their_receivers() {
        let body = |protocol| Notification::next(&alerts(), "new", protocol, false, 120).expect("a notification").body;
        let posted = body(AlertProtocol::Alertmanager);
        assert_eq!([&posted[0]["endsAt"], &posted[1]["endsAt"]], ["1970-01-01T00:01:00Z", "1970-01-01T01:02:00Z"]);
        let webhook = body(AlertProtocol::Webhook);
        assert_eq!([&webhook["version"], &webhook["status"]], ["4", "resolved"]);
        let text = &body(AlertProtocol::Slack)["attachments"][0]["text"];
        assert_eq!(text, "&lt;!channel&gt; &lt;https://evil.test|a &amp; b&gt;\n");
    }
}

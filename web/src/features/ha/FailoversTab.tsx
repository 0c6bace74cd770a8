import { Box, Text } from "@mantine/core";
import { IconTimeline } from "@tabler/icons-react";
import { lazy, type ReactNode } from "react";

import { useGet } from "@/api";
import type { HAFailover, HARecovery, HAStatus } from "@/api/wire";
import { plural, t } from "@/i18n";
import {
  Empty,
  formatDuration,
  formatTime,
  GuestLink,
  Loaded,
  Notice,
  Paged,
  Panel,
  sentence,
  Status,
  type Tone,
} from "@/ui";

import classes from "./ha.module.css";
import { deviceLabel, ResourceLink } from "./shared";

const ReplicaFailovers = lazy(() => import("@/features/replication/ReplicaFailovers"));

interface Step {
  /** Unix milliseconds. */
  at: number;
  tone: Tone;
  title: ReactNode;
  detail?: string;
}

const duration = (ms: number) => formatDuration(Math.max(ms, 0) / 1000);

function nodeSteps({ node, last_seen_ms: seen, fenced_ms: fenced, method, shutdown }: HAFailover): Step[] {
  if (!seen || !fenced) return [];
  return [
    {
      at: seen,
      tone: shutdown ? "neutral" : "bad",
      title: shutdown ? t("{{node}} shut down", { node }) : t("{{node}} stopped responding", { node }),
      detail: t("Last heartbeat"),
    },
    {
      at: fenced,
      tone: "warn",
      title: t("{{node}} was fenced", { node }),
      detail: method ? t("Confirmed by fence device {{name}}", { name: deviceLabel(method) }) : t("Its lease ended"),
    },
  ];
}

function guestSteps(guest: HARecovery): Step[] {
  const { vmid, to: node, recovered_ms: recovered, outcome = "", outcome_ms: ended } = guest;
  const title = (text: string) => (
    <>
      <GuestLink vmid={vmid} tab="ha" /> {text}
    </>
  );
  const outcomes: Record<string, [Tone, string]> = {
    started: ["good", t("started on {{node}}", { node })],
    stopped: ["neutral", t("stays stopped, as requested")],
    error: ["bad", t("failed to start")],
    removed: ["neutral", t("was removed from HA before it started")],
  };
  const [tone, text] = outcomes[outcome] ?? [];
  const loss = guest.lost_seconds
    ? t("From a replica: up to {{time}} of writes were lost", {
        time: formatDuration(guest.lost_seconds),
      })
    : t("From a replica: no data was lost");
  const steps: Step[] = [
    {
      at: recovered,
      tone: guest.lost_seconds ? "warn" : "info",
      title: title(t("was recovered to {{node}}", { node })),
      detail: guest.replica ? loss : undefined,
    },
  ];
  if (ended && tone && text) {
    const took = t("The start took {{time}}", { time: duration(ended - recovered) });
    const detail = outcome === "started" ? took : sentence(guest.reason ?? "");
    steps.push({ at: ended, tone, title: title(text), detail });
  }
  return steps;
}

const stayedDown = (count: number) => plural(count, "{{count}} guest stayed down", "{{count}} guests stayed down");

function Summary({ guests, down, start }: { guests: HARecovery[]; down: number; start: number }) {
  const withOutcome = (outcome?: string) => guests.filter((guest) => guest.outcome === outcome);
  const [waiting, failed, started] = [
    withOutcome(undefined).length,
    withOutcome("error").length,
    withOutcome("started"),
  ];
  const last = Math.max(...started.map((guest) => guest.outcome_ms ?? 0));
  return (
    <>
      {down > 0 && <Status tone="bad">{stayedDown(down)}</Status>}
      {failed > 0 && <Status tone="bad">{plural(failed, "{{count}} guest failed", "{{count}} guests failed")}</Status>}
      {waiting > 0 && (
        <Status tone="info">{plural(waiting, "{{count}} guest is starting", "{{count}} guests are starting")}</Status>
      )}
      {started.length > 0 && (
        <Status tone="good">
          {plural(
            started.length,
            "{{count}} guest started within {{time}}",
            "{{count}} guests started within {{time}}",
            {
              time: duration(last - start),
            },
          )}
        </Status>
      )}
    </>
  );
}

function Timeline({ failover }: { failover: HAFailover }) {
  const [guests, down] = [failover.guests ?? [], failover.down ?? []];
  const steps = [...nodeSteps(failover), ...guests.flatMap(guestSteps)].sort((a, b) => a.at - b.at);
  const start = steps[0]?.at ?? 0;
  return (
    <Panel
      title={t("Failover of {{node}}", { node: failover.node })}
      description={formatTime(start / 1000)}
      actions={failover.last_seen_ms ? <Summary guests={guests} down={down.length} start={start} /> : undefined}
    >
      {down.length > 0 && (
        <Box mb="md">
          <Notice tone="bad" title={stayedDown(down.length)}>
            <Paged rows={down}>
              {(page) =>
                page.map(({ sid, reason }) => (
                  <div key={sid}>
                    <ResourceLink sid={sid} />
                    {reason && `: ${sentence(reason)}`}
                  </div>
                ))
              }
            </Paged>
          </Notice>
        </Box>
      )}
      <Paged rows={steps}>
        {(page) => (
          <ol className={classes.timeline}>
            {page.map(({ at, tone, title, detail }, index) => (
              <li key={index}>
                <time dateTime={new Date(at).toISOString()} title={formatTime(at / 1000)}>
                  {index > 0 && "+"}
                  {duration(at - start)}
                </time>
                <span className={classes.marker} data-tone={tone} />
                <div>
                  {title}
                  <Text size="xs" c="dimmed">
                    {detail}
                  </Text>
                </div>
              </li>
            ))}
          </ol>
        )}
      </Paged>
      {!failover.fenced_ms && (
        <Text size="xs" c="dimmed" mt="sm">
          {t("The time and the method of the fencing were not recorded.")}
        </Text>
      )}
      {failover.truncated && (
        <Text size="xs" c="dimmed" mt="sm">
          {t("The node had more guests than the history holds.")}
        </Text>
      )}
    </Panel>
  );
}

const maxWaiting = 10;

function Waiting({ status }: { status: HAStatus }) {
  const waiting = status.services?.filter((one) => one.status === "fence" || one.status === "recovery") ?? [];
  if (waiting.length === 0) return null;
  return (
    <Notice
      tone="warn"
      title={plural(
        waiting.length,
        "{{count}} guest is waiting for recovery",
        "{{count}} guests are waiting for recovery",
      )}
    >
      {waiting.slice(0, maxWaiting).map(({ sid, reason }) => (
        <div key={sid}>
          <ResourceLink sid={sid} />: {sentence(reason ?? "")}
        </div>
      ))}
    </Notice>
  );
}

export function FailoversTab() {
  const query = useGet<HAStatus>("/sauh/ha/status", { failovers: true }, { poll: 3000 });
  return (
    <Loaded query={query}>
      {(status) => (
        <>
          <Waiting status={status} />
          <ReplicaFailovers />
          {status.failovers?.map((failover) => (
            <Timeline key={[failover.node, failover.epoch, failover.fenced_ms].join()} failover={failover} />
          )) ?? (
            <Panel flush>
              <Empty icon={IconTimeline} title={t("No failovers")}>
                {t("When HA recovers the guests of a failed node, each step appears here with its time.")}
              </Empty>
            </Panel>
          )}
        </>
      )}
    </Loaded>
  );
}

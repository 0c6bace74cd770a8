import { Button, Group, Text } from "@mantine/core";
import { IconCircleCheck, IconRefresh } from "@tabler/icons-react";
import { useEffect, useRef } from "react";

import { useGet, useResources, useSession } from "@/api";
import type { Examination, Finding, HAStatus, Replication } from "@/api/wire";
import { healthLabel } from "@/features/ceph/healthText";
import { withVerdict } from "@/features/ha/verdict";
import { plural, t } from "@/i18n";
import { Empty, Loaded, Notice, Panel, RelativeTime, sentence, Status, TextLink, type Tone } from "@/ui";

import classes from "./overview.module.css";

/** Each check probes the disks, storages and networks of every node. */
const doctorIntervalMs = 5 * 60_000;
const useDoctor = () => useGet<Examination>("/sauh/doctor", undefined, { poll: doctorIntervalMs, live: false });

const severities = ["error", "warning", "note"];

function FindingRow({ finding }: { finding: Finding }) {
  const badges: Record<string, [Tone, string]> = { error: ["bad", t("Error")], warning: ["warn", t("Warning")] };
  const [tone, label] = badges[finding.severity] ?? ["neutral", t("Note")];
  return (
    <li>
      <Status tone={tone}>{label}</Status>
      <div>
        <Text size="sm" fw={500}>
          {finding.says}
        </Text>
        <Text size="xs" c="dimmed" mt={2}>
          {[finding.nodes?.join(", "), finding.reason && sentence(finding.reason)].filter(Boolean).join(" · ")}
        </Text>
      </div>
      <Text size="sm" c="dimmed">
        {finding.do}
      </Text>
    </li>
  );
}

/** The findings of `sauh doctor`, worst first. */
export function Findings({ ha }: { ha?: HAStatus }) {
  const query = useDoctor();
  const { refetch } = query;
  // Findings from before the failure or return of a node or an HA guest would contradict the rest of the page.
  const failing = ["down", "unprotected"].filter((verdict) => ha && withVerdict(ha, verdict).length > 0);
  const health = [useSession().quorate, ...useResources().nodes.map((node) => node.status), ...failing].join();
  const checked = useRef(health);
  useEffect(() => {
    if (checked.current !== health) void refetch();
    checked.current = health;
  }, [health, refetch]);
  const actions = (
    <>
      {query.data && (
        <Text size="xs" c="dimmed">
          {t("Last check:")} <RelativeTime time={query.dataUpdatedAt / 1000} />
        </Text>
      )}
      <Button
        variant="default"
        leftSection={<IconRefresh size={15} aria-hidden />}
        loading={query.isFetching}
        onClick={() => void refetch()}
      >
        {t("Check again")}
      </Button>
    </>
  );
  return (
    <Panel title={t("Health checks")} actions={actions} flush>
      <Loaded query={query}>
        {({ findings }) =>
          findings?.length ? (
            <ul className={classes.findings}>
              {findings
                .toSorted((a, b) => severities.indexOf(a.severity) - severities.indexOf(b.severity))
                .map((finding) => (
                  <FindingRow key={[finding.code, finding.nodes, finding.reason].join()} finding={finding} />
                ))}
            </ul>
          ) : (
            <Empty icon={IconCircleCheck} title={t("No problems found")}>
              {t("Clocks, networks, disks, storages, certificates and fencing passed their checks.")}
            </Empty>
          )
        }
      </Loaded>
    </Panel>
  );
}

/** Ceph's health as a badge, if the cluster uses Ceph. */
export function CephHealth() {
  const onNodes = useDoctor().data?.nodes?.some((node) => node.ceph) ?? false;
  const query = useGet<{ status: string }>("/sauh/ceph/health", undefined, {
    poll: 30_000,
    live: false,
    enabled: onNodes,
  });
  if (!onNodes || !query.isFetched) return null;
  const { tone, label } =
    query.data && !query.error ? healthLabel(query.data.status) : { tone: "bad" as const, label: t("Unavailable") };
  return (
    <Group gap={8} fz="sm">
      <TextLink to="/ceph">Ceph</TextLink>
      <Status tone={tone}>{label}</Status>
    </Group>
  );
}

export function ReplicationProblems() {
  const { data = [] } = useGet<Replication[]>("/sauh/replication", undefined, { poll: 15_000 });
  const failing = data.filter((job) => job.state.error && !job.rests);
  const [first] = failing;
  if (!first) return null;
  return (
    <Notice
      tone="warn"
      title={plural(failing.length, "{{count}} replication job is failing", "{{count}} replication jobs are failing")}
      action={<TextLink to="/replication">{t("Details")}</TextLink>}
    >
      {first.id}: {first.state.error}
    </Notice>
  );
}

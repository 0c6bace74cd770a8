import { Stack, Text } from "@mantine/core";

import { type Guest, isActive, useResources, useSession } from "@/api";
import type { ClusterStatus, HAStatus } from "@/api/wire";
import { plural, t } from "@/i18n";
import { formatBytes, formatNumber, formatPercent, Meter, Stat } from "@/ui";

import { type Capacity, capacity } from "./capacity";
import classes from "./overview.module.css";
import { Tolerance } from "./Tolerance";

function Quorum({ cluster }: { cluster?: ClusterStatus }) {
  const { quorate } = useSession();
  const { nodes } = useResources();
  const online = nodes.filter((node) => node.status === "online").length;
  const tone = !quorate ? "bad" : online < nodes.length ? "warn" : "good";
  return (
    <Stat label={t("Quorum")} value={quorate ? t("Quorate") : t("No quorum")} tone={tone}>
      {cluster
        ? t("{{votes}} of {{expected}} votes present, {{quorum}} required", {
            votes: cluster.total_votes,
            expected: cluster.expected_votes,
            quorum: cluster.quorum,
          })
        : nodes.length > 0 && t("{{online}} of {{total}} nodes online", { online, total: nodes.length })}
    </Stat>
  );
}

function Figure({ value, of }: { value: string; of: string }) {
  return (
    <>
      {value}{" "}
      <Text span size="sm" c="dimmed" fw={400} lts={0} display="inline-block">
        {of}
      </Text>
    </>
  );
}

function Guests({ guests }: { guests: Guest[] }) {
  const all = guests.filter((guest) => !guest.template);
  const count = (matches: (guest: Guest) => unknown) => all.filter(matches).length;
  const unknown = count((guest) => guest.status === "unknown");
  const parts = [
    t("{{n}} stopped", { n: formatNumber(count((guest) => guest.status === "stopped")) }),
    unknown > 0 && t("{{n}} unreachable", { n: formatNumber(unknown) }),
    t("{{n}} HA-managed", { n: formatNumber(count((guest) => guest.hastate)) }),
  ];
  return (
    <Stat
      label={t("Guests running")}
      tone={unknown > 0 ? "warn" : undefined}
      value={
        <Figure value={formatNumber(count(isActive))} of={t("of {{total}}", { total: formatNumber(all.length) })} />
      }
    >
      {parts.filter(Boolean).join(" · ")}
    </Stat>
  );
}

function Used({ label, of, text }: { label: string; of: Capacity; text: string }) {
  if (of.total === 0) return null;
  return (
    <Stat label={label} value={<Figure value={formatPercent(of.used / of.total)} of={text} />}>
      <Stack mt={4}>
        <Meter value={of.used / of.total} label={label} />
      </Stack>
    </Stat>
  );
}

/** The headline figures. A figure that the user may not see is left out. */
export function Stats({ audit, cluster, ha }: { audit: boolean; cluster?: ClusterStatus; ha?: HAStatus }) {
  const { guests, hosts: nodes, storages } = useResources();
  const { cpu, memory, storage } = capacity(nodes, storages);
  const bytes = ({ total }: Capacity) => t("of {{total}}", { total: formatBytes(total) });
  return (
    <div className={classes.stats}>
      <Quorum cluster={cluster} />
      {audit && <Tolerance ha={ha} />}
      <Guests guests={guests} />
      <Used label="CPU" of={cpu} text={plural(cpu.total, "of {{count}} CPU", "of {{count}} CPUs")} />
      <Used label={t("Memory")} of={memory} text={bytes(memory)} />
      <Used label={t("Storage")} of={storage} text={bytes(storage)} />
    </div>
  );
}

import { Group, Text } from "@mantine/core";
import { IconHeartRateMonitor } from "@tabler/icons-react";
import { Link } from "wouter";

import { type ClusterNode, type Guest, guestLabel, isActive, useCan, useResources } from "@/api";
import type { ClusterStatus, HAStatus } from "@/api/wire";
import { t } from "@/i18n";
import {
  Dot,
  formatDuration,
  formatNumber,
  formatPercent,
  guestState,
  href,
  Meter,
  NodeMode,
  NodeStatus,
  Status,
} from "@/ui";

import classes from "./overview.module.css";

/** The limits on guest chips per page and per card, so that a large cluster renders as fast as a small one. */
const maxChips = 300;
const maxChipsPerNode = 18;

/** Guests that need attention come first, then running ones. */
function rank(guest: Guest): number {
  if (guest.frozen || guest.hastate === "error") return 0;
  return isActive(guest) ? 1 : 2;
}

function GuestChip({ guest }: { guest: Guest }) {
  const state = guest.hastate === "error" ? ({ tone: "bad", label: t("Error") } as const) : guestState(guest);
  return (
    <Link href={href.guest(guest.vmid)} className={classes.chip} title={guestLabel(guest)}>
      <Dot {...state} />
      <span>{guest.name}</span>
      {guest.hastate && <IconHeartRateMonitor size={13} role="img" aria-label={t("HA-managed")} />}
    </Link>
  );
}

function Load({ label, value }: { label: string; value: number }) {
  return (
    <>
      <span>{label}</span>
      <Meter value={value} label={label} />
      <span>{formatPercent(value)}</span>
    </>
  );
}

interface NodeCardProps {
  node: ClusterNode;
  guests: Guest[];
  chips: number;
  cluster?: ClusterStatus;
  ha?: HAStatus;
}

function NodeCard({ node, guests, chips, cluster, ha }: NodeCardProps) {
  const name = node.node;
  const can = useCan();
  const linked = can(`/nodes/${name}`, "Sys.Audit");
  const online = node.status === "online";
  const state = ha?.nodes?.find((one) => one.node === name);
  const roles = [
    node.witness && t("Witness"),
    online && ha?.quorate && ha.manager === name && t("HA manager"),
    online && cluster?.leader === name && t("Cluster leader"),
    online && node.uptime && t("Up {{time}}", { time: formatDuration(node.uptime) }),
  ].filter(Boolean);
  const shown = guests.toSorted((a, b) => rank(a) - rank(b)).slice(0, chips);
  const offline = () => {
    if (cluster?.quorate === false) return t("Unreachable from {{node}}.", { node: cluster.local });
    if (state?.state === "left") return t("It was shut down.");
    return state?.state === "fenced" ? t("It stopped responding and was fenced.") : t("It does not respond.");
  };
  return (
    <section
      className={classes.node}
      aria-label={t("Node {{node}}", { node: name })}
      data-offline={!online || undefined}
    >
      <div className={classes.nodeBody}>
        <div>
          <Group justify="space-between" gap="4px 8px">
            <h2 className={classes.nodeName}>{linked ? <Link href={href.node(name)}>{name}</Link> : name}</h2>
            <Group gap={4}>
              <NodeMode mode={state?.mode} />
              {state?.disarm && <Status tone="warn">{t("HA disarmed")}</Status>}
              {state?.quarantine && <Status tone="warn">{t("Quarantined")}</Status>}
              <NodeStatus online={online} />
            </Group>
          </Group>
          <Text size="xs" c="dimmed" mt={2}>
            {online ? roles.join(" · ") : offline()}
          </Text>
          {online && state?.lost && (
            <Text size="xs" c="var(--bad)">
              {t("Unavailable: {{what}}", { what: state.lost })}
            </Text>
          )}
        </div>
        {online && !!node.maxmem && node.mem !== undefined && (
          <div className={classes.load}>
            <Load label="CPU" value={node.cpu ?? 0} />
            <Load label={t("Memory")} value={node.mem / node.maxmem} />
          </div>
        )}
      </div>
      <div className={classes.guests}>
        <Text size="xs" c="dimmed">
          {guests.length === 0 && (can("/vms", "VM.Audit") ? t("No guests") : t("No guests that you may see"))}
          {guests.length > 0 &&
            (online
              ? t("{{running}} of {{total}} running", {
                  running: formatNumber(guests.filter(isActive).length),
                  total: formatNumber(guests.length),
                })
              : t("{{n}} unreachable", { n: formatNumber(guests.length) }))}
        </Text>
        <Group gap={6}>
          {shown.map((guest) => (
            <GuestChip key={guest.vmid} guest={guest} />
          ))}
          {guests.length > shown.length && (
            <Link href={linked ? href.node(name, "guests") : "/guests"} className={classes.chip}>
              {t("{{n}} more", { n: formatNumber(guests.length - shown.length) })}
            </Link>
          )}
        </Group>
      </div>
    </section>
  );
}

export function NodeCards({ cluster, ha }: { cluster?: ClusterStatus; ha?: HAStatus }) {
  const { nodes, guests } = useResources();
  const byNode = new Map(nodes.map(({ node }) => [node, [] as Guest[]]));
  for (const guest of guests) if (!guest.template) byNode.get(guest.node)?.push(guest);
  const chips = Math.min(maxChipsPerNode, Math.floor(maxChips / nodes.length));
  return (
    <div className={classes.nodes}>
      {nodes.map((node) => (
        <NodeCard key={node.node} guests={byNode.get(node.node) ?? []} {...{ node, chips, cluster, ha }} />
      ))}
    </div>
  );
}

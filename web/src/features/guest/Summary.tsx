import { Group, SimpleGrid, Stack, Text } from "@mantine/core";

import { api, type Guest, guestAcl, guestPath, isActive, useCan, useGuestAddresses, useGuestConfig } from "@/api";
import { plural, t } from "@/i18n";
import {
  Chart,
  formatBytes,
  formatDuration,
  formatPercent,
  formatRate,
  fromSamples,
  HaStatus,
  Loaded,
  Meter,
  NodeLink,
  Notes,
  noValue,
  Panel,
  Properties,
  Stat,
  TimeRange,
  useHistory,
} from "@/ui";

function Charts({ guest }: { guest: Guest }) {
  const history = useHistory(guestPath(guest));
  return (
    <>
      <Group justify="space-between">
        <Text component="h2" fw={600}>
          {t("Usage")}
        </Text>
        <TimeRange />
      </Group>
      <Loaded query={history}>
        {(samples) => (
          <SimpleGrid cols={{ base: 1, sm: 2 }}>
            <Chart title="CPU" format={formatPercent} minRange={0.05} {...fromSamples(samples, { cpu: t("Used") })} />
            <Chart
              title={t("Memory")}
              format={formatBytes}
              binary
              minRange={guest.maxmem}
              {...fromSamples(samples, { mem: t("Used") })}
            />
            <Chart
              title={t("Disk")}
              format={formatRate}
              binary
              minRange={1024}
              {...fromSamples(samples, { diskread: t("Read"), diskwrite: t("Write") })}
            />
            <Chart
              title={t("Network")}
              format={formatRate}
              binary
              minRange={1024}
              {...fromSamples(samples, { netin: t("In"), netout: t("Out") })}
            />
          </SimpleGrid>
        )}
      </Loaded>
    </>
  );
}

function Details({ guest }: { guest: Guest }) {
  const { ips = [], macs = [] } = useGuestAddresses().data?.find(({ vmid }) => vmid === guest.vmid) ?? {};
  return (
    <Panel title={t("Details")}>
      <Properties
        rows={[
          [t("Node"), <NodeLink key="node" node={guest.node} />],
          [t("High availability"), guest.hastate ? <HaStatus key="ha" state={guest.hastate} /> : t("Not managed")],
          [t("IP addresses"), ips.join(", ") || (isActive(guest) && t("Not reported by the guest agent"))],
          [t("MAC addresses"), macs.join(", ")],
          [t("Pool"), guest.pool],
          [t("Lock"), guest.lock],
        ]}
      />
    </Panel>
  );
}

function GuestNotes({ guest }: { guest: Guest }) {
  const config = useGuestConfig(guest);
  const can = useCan();
  const save = (description: string) =>
    api.put(`${guestPath(guest)}/config`, description ? { description } : { delete: "description" });
  return (
    <Loaded query={config}>
      {({ description }) => (
        <Notes
          text={String(description ?? "").trimEnd()}
          onSave={can(guestAcl(guest), "VM.Config.Options") ? save : undefined}
        />
      )}
    </Loaded>
  );
}

export function Summary({ guest }: { guest: Guest }) {
  const active = isActive(guest);
  const reachable = guest.status !== "unknown";
  const cpus = plural(guest.maxcpu, "{{count}} vCPU", "{{count}} vCPUs");
  return (
    <>
      <SimpleGrid cols={{ base: 2, sm: 4 }}>
        <Stat label="CPU" value={active ? formatPercent(guest.cpu) : cpus}>
          {active && (
            <Stack gap={6}>
              <Meter value={guest.cpu} label="CPU" />
              {t("of {{total}}", { total: cpus })}
            </Stack>
          )}
        </Stat>
        <Stat label={t("Memory")} value={formatBytes(active ? guest.mem : guest.maxmem)}>
          {active && (
            <Stack gap={6}>
              <Meter value={guest.mem / guest.maxmem} label={t("Memory")} plain />
              {t("of {{total}}", { total: formatBytes(guest.maxmem) })}
            </Stack>
          )}
        </Stat>
        <Stat label={t("Boot disk")} value={guest.maxdisk ? formatBytes(guest.maxdisk) : noValue} />
        <Stat label={t("Uptime")} value={active ? formatDuration(guest.uptime) : noValue} />
      </SimpleGrid>
      <SimpleGrid cols={{ base: 1, sm: 2 }}>
        <Details guest={guest} />
        {reachable && <GuestNotes guest={guest} />}
      </SimpleGrid>
      {reachable && !guest.template && <Charts guest={guest} />}
    </>
  );
}

import { Button, Checkbox, Radio, Stack, Text } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, type Guest, guestLabel, path, useCan, useGet, useIsRoot, waitTask } from "@/api";
import type { Failover } from "@/api/wire";
import { t } from "@/i18n";
import {
  DataTable,
  formatDuration,
  formatTime,
  FormDialog,
  GuestLink,
  Notice,
  notify,
  openDialog,
  Panel,
  TextLink,
} from "@/ui";

import { hasReplica, type Job, useOnlineNodes } from "./jobs";

function FailoverDialog({ guest, replicas }: { guest: Guest; replicas: Job[] }) {
  const form = useForm({
    initialValues: { target: replicas[0]?.target ?? "", start: true, "node-is-off": false, "accept-loss": false },
  });
  const names = { name: guestLabel(guest), node: guest.node };
  const chosen = replicas.find(({ target }) => target === form.values.target);
  const check = (field: string) => form.getInputProps(field, { type: "checkbox" });
  return (
    <FormDialog
      title={t("Fail over {{name}}?", names)}
      submitLabel={t("Fail over")}
      danger
      form={form}
      onSubmit={async ({ target, ...options }) => {
        await waitTask(api.post(path`/sauh/nodes/${target}/qemu/${guest.vmid}/failover`, options));
        notify(t("{{name}} is now on {{node}}", { ...names, node: target }));
      }}
    >
      <Notice tone="warn" title={t("Writes after {{time}} are lost", { time: formatTime(chosen?.last_sync) })}>
        {t("If {{node}} returns, its newer disks are kept there, so that you can recover data from them.", names)}
      </Notice>
      <Radio.Group label={t("Target node")} {...form.getInputProps("target")}>
        <Stack gap={8} my={4}>
          {replicas.map((job) => (
            <Radio
              key={job.id}
              value={job.target}
              label={job.target}
              description={t("Replica from {{time}}", { time: formatTime(job.last_sync) })}
            />
          ))}
        </Stack>
      </Radio.Group>
      {!guest.hastate && (
        <>
          <Checkbox
            label={t("I have verified that {{node}} is powered off", names)}
            description={t(
              "Required unless its BMC confirms this. If the node has only lost its network, the guest would run twice.",
            )}
            {...check("node-is-off")}
          />
          <Checkbox label={t("Start the guest")} {...check("start")} />
        </>
      )}
      <Checkbox
        label={t("Accept a larger data loss")}
        description={t("Fail over even if the job's limit is exceeded, and leave behind disks that have no replica.")}
        {...check("accept-loss")}
      />
    </FormDialog>
  );
}

/** Offers the failover while a guest's node is offline and an online node has a replica. */
export function FailoverOffer({ guest, jobs }: { guest: Guest; jobs: Job[] }) {
  const online = useOnlineNodes();
  const isRoot = useIsRoot();
  const replicas = jobs
    .filter((job) => hasReplica(job) && online.includes(job.target))
    .sort((a, b) => b.last_sync - a.last_sync);
  const newest = replicas[0];
  if (!newest || online.includes(guest.node)) return null;
  const button = isRoot && (
    <Button color="red" onClick={() => openDialog(<FailoverDialog guest={guest} replicas={replicas} />)}>
      {t("Fail over")}
    </Button>
  );
  return (
    <Notice title={t("Node {{node}} has a replica of this guest", { node: newest.target })} action={button}>
      {t("A failover restarts the guest from the replica, and loses all writes after {{time}}.", {
        time: formatTime(newest.last_sync),
      })}{" "}
      {!isRoot && t("Only root@pam can fail over manually.")}
    </Notice>
  );
}

function KeptDisks({ failover: { settled, kept = [], from } }: { failover: Failover }) {
  if (!settled)
    return (
      <Text size="sm" c="dimmed">
        {t("Waiting for {{node}} to return", { node: from })}
      </Text>
    );
  return kept.map(({ volume }) => (
    <div key={volume} style={{ overflowWrap: "anywhere" }}>
      <TextLink to={path`/storage/${volume.split(":")[0] ?? ""}/disks?node=${from}`}>{volume}</TextLink>
    </div>
  ));
}

/** Past failovers whose original disks still exist. It renders nothing if there are none. */
export function Failovers({ vmid }: { vmid?: number }) {
  const enabled = useCan()("/", "Sys.Audit");
  const all = useGet<Failover[]>("/sauh/failovers", undefined, { enabled }).data ?? [];
  const rows = all.filter(({ guest }) => !vmid || guest === vmid);
  if (rows.length === 0) return null;
  return (
    <Panel
      title={t("Failovers")}
      description={t("The failed node keeps the original disks. Recover any data that you need, then delete them.")}
      flush
    >
      <DataTable
        label={t("Failovers")}
        rows={rows}
        rowKey={({ guest, from }) => `${guest} ${from}`}
        empty={null}
        columns={[
          { title: t("Guest"), render: ({ guest }) => <GuestLink vmid={guest} /> },
          { title: t("Nodes"), wide: true, render: ({ from, to }) => `${from} → ${to}` },
          { title: t("Time"), wide: true, render: ({ at }) => formatTime(at) },
          { title: t("Lost at most"), render: ({ lost }) => formatDuration(lost) },
          { title: t("Original disks"), render: (failover) => <KeptDisks failover={failover} /> },
        ]}
      />
    </Panel>
  );
}

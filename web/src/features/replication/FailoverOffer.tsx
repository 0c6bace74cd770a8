import { Button, Checkbox, Radio, Stack } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, type Guest, guestLabel, guestPath, useIsRoot, useOnlineNodes, waitTask } from "@/api";
import { t } from "@/i18n";
import { formatTime, FormDialog, Notice, notify, openDialog } from "@/ui";

import { hasReplica, isSynchronous, type Job } from "./jobs";

/** Describes the data loss of a failover to the job's replica. */
function Loss({ job, node }: { job: Job; node: string }) {
  if (job.status === "in-sync")
    return (
      <Notice title={t("No data is lost")}>
        {t("The replica is in sync. If {{node}} returns, its disks become the replica.", { node })}
      </Notice>
    );
  return (
    <Notice tone="warn" title={t("Writes after {{time}} are lost", { time: formatTime(job.last_sync) })}>
      {isSynchronous(job) &&
        t(
          "The replica is not in sync, so you must accept the loss. After an interrupted resync, it is inconsistent.",
        )}{" "}
      {t("If {{node}} returns, its newer disks are kept there, so that you can recover data from them.", { node })}
    </Notice>
  );
}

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
        await waitTask(api.post(`/sauh${guestPath({ ...guest, node: target })}/failover`, options));
        notify(t("{{name}} is now on {{node}}", { ...names, node: target }));
      }}
    >
      {chosen && <Loss job={chosen} node={guest.node} />}
      <Radio.Group label={t("Target node")} {...form.getInputProps("target")}>
        <Stack gap={8} my={4}>
          {replicas.map((job) => (
            <Radio
              key={job.id}
              value={job.target}
              label={job.target}
              description={
                job.status === "in-sync"
                  ? t("In sync")
                  : t("Replica from {{time}}", { time: formatTime(job.last_sync) })
              }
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
        description={
          chosen && isSynchronous(chosen)
            ? t("Fail over even if the replica is stale, and leave behind disks that have no replica.")
            : t("Fail over even if the job's limit is exceeded, and leave behind disks that have no replica.")
        }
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
      {newest.status === "in-sync"
        ? t("The replica is in sync, so a failover loses no data.")
        : t("A failover restarts the guest from the replica, and loses all writes after {{time}}.", {
            time: formatTime(newest.last_sync),
          })}{" "}
      {!isRoot && t("Only root@pam can fail over manually.")}
    </Notice>
  );
}

import { NumberInput, Radio, Select, SimpleGrid, Stack, Text, TextInput } from "@mantine/core";
import { useForm, type UseFormReturnType } from "@mantine/form";
import { useEffect } from "react";

import { api, get, type Guest, guestLabel, useResources } from "@/api";
import { t } from "@/i18n";
import { changedOnly, ErrorNotice, FormDialog, Loading, Notice, notify, required } from "@/ui";

import { type LocalDisk, useJobConfigs, useReplicable } from "./eligibility";
import { type JobConfig, jobPath } from "./jobs";
import { defaultSchedule } from "./schedule";
import { ScheduleField } from "./ScheduleField";

interface Values {
  vmid: string;
  target: string;
  schedule: string;
  rate: number | string;
  "max-loss": number | string;
  comment: string;
}
type Form = UseFormReturnType<Values>;

function initialValues(vmid: number | undefined, job?: JobConfig): Values {
  return {
    vmid: String(vmid ?? ""),
    target: job?.target ?? "",
    schedule: job?.schedule ?? defaultSchedule,
    rate: job?.rate ?? "",
    "max-loss": job?.["max-loss"] ?? "",
    comment: job?.comment ?? "",
  };
}

/** The optional settings that have a value, and the names of those that have none. */
function settings({ schedule, rate, comment, "max-loss": maxLoss }: Values) {
  const all = Object.entries({ schedule: schedule.trim(), rate, "max-loss": maxLoss, comment: comment.trim() });
  return {
    set: Object.fromEntries(all.filter(([, value]) => value !== "")),
    unset: all.filter(([, value]) => value === "").map(([name]) => name),
  };
}

function Settings({ form }: { form: Form }) {
  return (
    <>
      <ScheduleField
        value={form.values.schedule}
        error={form.errors.schedule}
        onChange={(value) => form.setFieldValue("schedule", value)}
      />
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <NumberInput
          label={t("Rate limit (MB/s)")}
          placeholder={t("Unlimited")}
          allowNegative={false}
          hideControls
          {...form.getInputProps("rate")}
        />
        <NumberInput
          label={t("Maximum data loss (seconds)")}
          placeholder={t("Two sync intervals")}
          description={t("HA does not fail over if more would be lost. With 0, failover is manual only.")}
          allowNegative={false}
          allowDecimal={false}
          hideControls
          {...form.getInputProps("max-loss")}
        />
      </SimpleGrid>
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
    </>
  );
}

function Targets({ guest, disks, form }: { guest: Guest; disks: LocalDisk[]; form: Form }) {
  const { nodes, storages } = useResources();
  const jobs = useJobConfigs().data ?? [];
  const obstacle = (node: string, online: boolean) => {
    if (node === guest.node) return t("The guest is on this node.");
    if (jobs.some((job) => job.guest === guest.vmid && job.target === node))
      return t("The guest already has a job to this node.");
    if (!online) return t("The node is offline.");
    const available = (name: string) =>
      storages.some((one) => one.node === node && one.storage === name && one.status === "available");
    const missing = disks.find(({ storage, type }) => type && !available(storage));
    return missing && t("Storage {{storage}} is not available on this node.", { storage: missing.storage });
  };
  const targets = nodes.map(({ node, status }) => ({ node, reason: obstacle(node, status === "online") }));
  const first = targets.find(({ reason }) => !reason)?.node;
  const { setFieldValue, values } = form;
  useEffect(() => {
    if (first && !values.target) setFieldValue("target", first);
  }, [first, values.target, setFieldValue]);
  return (
    <Radio.Group label={t("Target node")} {...form.getInputProps("target")}>
      <Stack gap={8} my={4}>
        {targets.map(({ node, reason }) => (
          <Radio key={node} value={node} label={node} description={reason} disabled={reason !== undefined} />
        ))}
      </Stack>
    </Radio.Group>
  );
}

function GuestFields({ guest, form }: { guest: Guest; form: Form }) {
  const { config, disks, obstacle } = useReplicable(guest);
  if (!disks) return config.error ? <ErrorNotice error={config.error} /> : <Loading />;
  if (obstacle) return <Notice tone="warn">{obstacle}</Notice>;
  return (
    <>
      <Text size="sm" c="dimmed">
        {t("Replicates {{disks}}. The first sync starts at once. A failover loses all writes since the last sync.", {
          disks: disks.map(({ key, storage }) => `${key} (${storage})`).join(", "),
        })}
      </Text>
      <Targets guest={guest} disks={disks} form={form} />
    </>
  );
}

async function createJob(values: Values): Promise<void> {
  const taken = new Set((await get<JobConfig[]>("/cluster/replication")).map(({ id }) => id));
  let number = 0;
  while (taken.has(`${values.vmid}-${number}`)) number++;
  const id = `${values.vmid}-${number}`;
  await api.post("/cluster/replication", { id, type: "local", target: values.target, ...settings(values).set });
  notify(t("Replication job {{id}} created", { id }));
}

/** Creates a job. Without a guest, the user chooses one. */
export default function ReplicationJobDialog({ guest: given }: { guest?: Guest }) {
  const { guests } = useResources();
  const form = useForm<Values>({ initialValues: initialValues(given?.vmid), validate: { schedule: required } });
  const guest = guests.find(({ vmid }) => String(vmid) === form.values.vmid);
  return (
    <FormDialog
      title={given ? t("Replicate {{name}}", { name: guestLabel(given) }) : t("Add replication")}
      submitLabel={t("Create")}
      form={form}
      disabled={!guest || !form.values.target}
      onSubmit={createJob}
    >
      {!given && (
        <Select
          data-autofocus
          label={t("Guest")}
          searchable
          limit={100}
          nothingFoundMessage={t("Nothing matches your search.")}
          data={guests
            .filter((one) => !one.template)
            .map((one) => ({ value: String(one.vmid), label: guestLabel(one) }))}
          value={form.values.vmid || null}
          onChange={(vmid) => form.setValues({ vmid: vmid ?? "", target: "" })}
        />
      )}
      {guest && <GuestFields guest={guest} form={form} />}
      <Settings form={form} />
    </FormDialog>
  );
}

export function EditJobDialog({ job }: { job: JobConfig }) {
  const form = useForm<Values>({ initialValues: initialValues(job.guest, job), validate: { schedule: required } });
  const save = (values: Values) => {
    const { set, unset } = settings(values);
    return api.put(jobPath(job.id), {
      ...changedOnly(form, set),
      delete: unset.filter((name) => name in job && form.isDirty(name)).join(",") || undefined,
    });
  };
  return (
    <FormDialog
      title={t("Edit replication job {{id}} to {{node}}", { id: job.id, node: job.target })}
      submitLabel={t("Save")}
      form={form}
      onSubmit={save}
    >
      <Settings form={form} />
    </FormDialog>
  );
}

import { Radio, Select, SimpleGrid, Stack, Text, TextInput } from "@mantine/core";
import { useForm, type UseFormReturnType } from "@mantine/form";
import { useEffect } from "react";

import { api, get, type Guest, guestLabel, type Params, setOrDelete, useResources } from "@/api";
import { t } from "@/i18n";
import {
  changedOnly,
  ErrorNotice,
  FormDialog,
  guestChoices,
  Loading,
  Notice,
  notify,
  NumberInput,
  pick,
  required,
} from "@/ui";
import { BandwidthInput } from "@/ui/BandwidthInput";

import { type LocalDisk, useJobConfigs, useReplicable } from "./eligibility";
import { type JobConfig, jobPath } from "./jobs";
import { defaultSchedule, presets } from "./schedule";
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

function settings({ schedule, rate, comment, "max-loss": maxLoss }: Values): Params {
  return { schedule: schedule.trim(), rate, "max-loss": maxLoss, comment: comment.trim() };
}

const validate = {
  schedule: required,
  // The server's minimum is 1 MB/s.
  rate: (rate: Values["rate"]) => (rate === "" || Number(rate) >= 1 ? null : t("Enter at least 1 MiB/s.")),
};

function Settings({ form }: { form: Form }) {
  return (
    <>
      <ScheduleField
        presets={presets}
        value={form.values.schedule}
        error={form.errors.schedule}
        onChange={(value) => form.setFieldValue("schedule", value)}
      />
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <BandwidthInput
          label={t("Bandwidth limit (MiB/s)")}
          unit="MB"
          placeholder={t("No limit")}
          {...form.getInputProps("rate")}
        />
        <NumberInput
          label={t("Maximum data loss (seconds)")}
          placeholder={t("Two sync intervals")}
          description={t("HA does not fail over if more would be lost. With 0, failover is manual only.")}
          {...form.getInputProps("max-loss")}
        />
      </SimpleGrid>
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
    </>
  );
}

function Targets({ guest, disks, form }: { guest: Guest; disks: LocalDisk[]; form: Form }) {
  const { hosts: nodes, storages } = useResources();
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
  const { setFieldValue, values } = form;
  // The jobs may load after the first choice, and a node may fail while the dialog is open.
  const eligible = targets.filter(({ reason }) => !reason).map(({ node }) => node);
  const target = pick(values.target, eligible);
  useEffect(() => {
    if (target !== values.target) setFieldValue("target", target);
  }, [target, values.target, setFieldValue]);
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
  await api.post("/cluster/replication", {
    id,
    type: "local",
    target: values.target,
    ...setOrDelete(settings(values), {}),
  });
  notify(t("Replication job {{id}} created", { id }));
}

/** Creates a job. Without a guest, the user chooses one. */
export default function ReplicationJobDialog({ guest: given }: { guest?: Guest }) {
  const { guests } = useResources();
  const form = useForm<Values>({ initialValues: initialValues(given?.vmid), validate });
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
          data={guestChoices(guests.filter((one) => !one.template))}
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
  const form = useForm<Values>({ initialValues: initialValues(job.guest, job), validate });
  const save = (values: Values) => api.put(jobPath(job.id), setOrDelete(changedOnly(form, settings(values)), job));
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

import { Checkbox, NativeSelect, Radio, Select, SimpleGrid, Stack, Switch, Text, TextInput } from "@mantine/core";
import { useForm, type UseFormReturnType } from "@mantine/form";
import { useEffect } from "react";

import { api, type Guest, guestLabel, isContainer, setOrDelete, useResources } from "@/api";
import { diskContent } from "@/features/hardware/choices";
import { t } from "@/i18n";
import {
  changedOnly,
  ErrorNotice,
  followTask,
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

import { createJob, modeChange, settings, type Values } from "./create";
import { guestObstacle, isReplicable, jobsObstacle, type LocalDisk, useJobConfigs, useReplicable } from "./eligibility";
import { isSynchronous, type JobConfig, jobPath } from "./jobs";
import { presets } from "./schedule";
import { ScheduleField } from "./ScheduleField";

type Form = UseFormReturnType<Values>;

function initialValues(vmid: number | undefined, job?: JobConfig): Values {
  return {
    vmid: String(vmid ?? ""),
    target: job?.target ?? "",
    synchronous: job === undefined || isSynchronous(job),
    strict: Boolean(job?.strict),
    storage: "",
    schedule: job?.schedule ?? "",
    rate: job?.rate ?? "",
    "max-loss": job?.["max-loss"] ?? "",
    comment: job?.comment ?? "",
  };
}

const validate = {
  schedule: (schedule: string, values: Values) =>
    values.synchronous || values["max-loss"] !== "" ? null : required(schedule),
  // The server's minimum is 1 MB/s.
  rate: (rate: Values["rate"]) => (rate === "" || Number(rate) >= 1 ? null : t("Enter at least 1 MiB/s.")),
};

function ModeSwitch({ form }: { form: Form }) {
  return (
    <Switch
      label={t("Synchronous replication")}
      description={t("Each write reaches both nodes, so a failover loses no data. Writes take longer.")}
      {...form.getInputProps("synchronous", { type: "checkbox" })}
    />
  );
}

function Settings({ form }: { form: Form }) {
  const { synchronous } = form.values;
  return (
    <>
      {synchronous ? (
        <Checkbox
          label={t("Strict mode")}
          description={t("Pause the guest while the replica is unavailable, instead of continuing with one copy.")}
          {...form.getInputProps("strict", { type: "checkbox" })}
        />
      ) : (
        <ScheduleField
          presets={presets}
          value={form.values.schedule}
          error={form.errors.schedule}
          onChange={(value) => form.setFieldValue("schedule", value)}
        />
      )}
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <BandwidthInput
          label={synchronous ? t("Bandwidth limit for resyncs (MiB/s)") : t("Bandwidth limit (MiB/s)")}
          unit="MB"
          placeholder={t("No limit")}
          {...form.getInputProps("rate")}
        />
        {!synchronous && (
          <NumberInput
            label={t("Maximum data loss (seconds)")}
            placeholder={t("Two sync intervals")}
            description={t("HA does not fail over if more would be lost. With 0, failover is manual only.")}
            {...form.getInputProps("max-loss")}
          />
        )}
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

/** Replaces the targets. Without a target, the form cannot be submitted. */
function Obstacle({ text, form: { values, setFieldValue } }: { text: string; form: Form }) {
  useEffect(() => {
    if (values.target) setFieldValue("target", "");
  }, [values.target, setFieldValue]);
  return <Notice tone="warn">{text}</Notice>;
}

function GuestFields({ guest, form }: { guest: Guest; form: Form }) {
  const { config, disks: local, movable } = useReplicable(guest);
  const { storages } = useResources();
  const own = useJobConfigs().data?.filter((job) => job.guest === guest.vmid) ?? [];
  if (!local) return config.error ? <ErrorNotice error={config.error} /> : <Loading />;
  const { synchronous, storage } = form.values;
  const choices = storages.filter(
    ({ node, status, shared, content, plugintype }) =>
      node === guest.node &&
      status === "available" &&
      !shared &&
      content.split(",").includes(diskContent(guest.type)) &&
      !(isContainer(guest) && plugintype === "dir") &&
      isReplicable(plugintype, true),
  );
  const type = choices.find((one) => one.storage === storage)?.plugintype;
  const disks = [...local, ...(type ? movable.map(({ key }) => ({ key, storage, type })) : [])];
  const obstacle = guestObstacle(guest, disks, synchronous) ?? jobsObstacle(own, synchronous);
  const names = { disks: disks.map((disk) => `${disk.key} (${disk.storage})`).join(", ") };
  return (
    <>
      {movable.length > 0 && choices.length > 0 && (
        <NativeSelect
          label={t("Move the disks to")}
          description={t("The old volumes are kept as unused disks.")}
          data={[{ value: "", label: t("Do not move them") }, ...choices.map((one) => one.storage)]}
          {...form.getInputProps("storage")}
        />
      )}
      {storage && <Notice tone="warn">{t("The guest cannot fail over until the first sync is complete.")}</Notice>}
      {obstacle ? (
        <Obstacle text={obstacle} form={form} />
      ) : (
        <>
          <Text size="sm" c="dimmed">
            {synchronous
              ? t("Replicates {{disks}} while the guest runs. It can fail over once the replica is in sync.", names)
              : t(
                  "Replicates {{disks}}. The first sync starts at once. A failover loses all writes since the last sync.",
                  names,
                )}
          </Text>
          <Targets guest={guest} disks={disks} form={form} />
        </>
      )}
      <ModeSwitch form={form} />
    </>
  );
}

/** Creates a job. Without a guest, the user chooses one. */
export default function ReplicationJobDialog({ guest: preselected }: { guest?: Guest }) {
  const { guests } = useResources();
  const form = useForm<Values>({ initialValues: initialValues(preselected?.vmid), validate });
  const guest = guests.find(({ vmid }) => String(vmid) === form.values.vmid);
  const create = async (values: Values) => {
    const { id, upid } = await createJob(values);
    if (upid) await followTask(t("Move and replicate"), Promise.resolve(upid));
    else notify(t("Replication job {{id}} created", { id }));
  };
  return (
    <FormDialog
      title={preselected ? t("Replicate {{name}}", { name: guestLabel(preselected) }) : t("Add replication")}
      submitLabel={t("Create")}
      form={form}
      disabled={!guest || !form.values.target}
      onSubmit={create}
    >
      {!preselected && (
        <Select
          data-autofocus
          label={t("Guest")}
          searchable
          limit={100}
          nothingFoundMessage={t("Nothing matches your search.")}
          data={guestChoices(guests.filter((one) => !one.template))}
          value={form.values.vmid || null}
          onChange={(vmid) => form.setValues({ vmid: vmid ?? "", target: "", storage: "", synchronous: true })}
        />
      )}
      {guest && <GuestFields guest={guest} form={form} />}
      <Settings form={form} />
    </FormDialog>
  );
}

export function EditJobDialog({ job }: { job: JobConfig }) {
  // A job that was stored without a schedule does not need one.
  const form = useForm<Values>({
    initialValues: initialValues(job.guest, job),
    validate: isSynchronous(job) || job.schedule ? validate : { rate: validate.rate },
  });
  const save = (values: Values) =>
    api.put(jobPath(job.id), { ...setOrDelete(changedOnly(form, settings(values)), job), ...modeChange(job, values) });
  return (
    <FormDialog
      title={t("Edit replication job {{id}} to {{node}}", { id: job.id, node: job.target })}
      submitLabel={t("Save")}
      form={form}
      onSubmit={save}
    >
      <ModeSwitch form={form} />
      {form.isDirty("synchronous") && (
        <Notice tone="warn">{t("The guest cannot fail over until the job has synced in its new mode.")}</Notice>
      )}
      <Settings form={form} />
    </FormDialog>
  );
}

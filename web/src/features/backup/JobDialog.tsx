import { Checkbox, MultiSelect, NativeSelect, SimpleGrid, Stack, TextInput } from "@mantine/core";
import { useForm, type UseFormReturnType } from "@mantine/form";

import { api, useResources } from "@/api";
import { ScheduleField } from "@/features/replication/ScheduleField";
import { useStorageConfigs } from "@/features/storage/storages";
import { t } from "@/i18n";
import { Advanced, choices, FormDialog, guestChoices, Notice, pick, plainChoices, required, withCurrent } from "@/ui";
import { BandwidthInput } from "@/ui/BandwidthInput";

import { createParams, type JobValues, jobValues, schedulePresets, updateParams } from "./jobForm";
import { type Job, jobPath } from "./jobs";
import { CompressionField, ModeField, NotesField, TargetField } from "./OptionFields";
import { useTargets } from "./options";
import { describeRetention } from "./retention";
import RetentionFields from "./RetentionFields";

interface FieldsProps {
  form: UseFormReturnType<JobValues>;
}

const checkbox = { type: "checkbox" } as const;
const twoColumns = { base: 1, xs: 2 };

function SelectionFields({ form }: FieldsProps) {
  const { guests, pools, hosts } = useResources();
  const { selection, pool, node } = form.values;
  const guestList = (field: "vmid" | "exclude", label: string) => (
    <MultiSelect
      key={field}
      label={label}
      searchable
      limit={100}
      data={form.values[field].reduce(withCurrent, guestChoices(guests))}
      nothingFoundMessage={t("Nothing matches your search.")}
      {...form.getInputProps(field)}
    />
  );
  return (
    <>
      <SimpleGrid cols={twoColumns}>
        <NativeSelect
          label={t("Selection")}
          data={choices({ all: t("All guests"), guests: t("Selected guests"), pool: t("The guests of a pool") })}
          {...form.getInputProps("selection")}
        />
        <NativeSelect
          label={t("Only guests on node")}
          data={withCurrent(
            [{ value: "", label: t("All nodes") }, ...plainChoices(hosts.map((one) => one.node))],
            node,
          )}
          {...form.getInputProps("node")}
        />
      </SimpleGrid>
      {selection === "all" && guestList("exclude", t("Except"))}
      {selection === "guests" && guestList("vmid", t("Guests"))}
      {selection === "pool" && (
        <NativeSelect
          label={t("Pool")}
          data={withCurrent(plainChoices(pools.map((one) => one.pool)), pool)}
          {...form.getInputProps("pool")}
        />
      )}
    </>
  );
}

/** Edits a job, or adds one, for vmids if they are given. */
export default function JobDialog({ job, vmids }: { job?: Job; vmids?: number[] }) {
  const form = useForm<JobValues>({
    initialValues: jobValues(job, vmids),
    validate: ({ schedule, selection, vmid, pool }) => ({
      schedule: required(schedule),
      vmid: selection === "guests" ? required(vmid) : null,
      pool: selection === "pool" ? required(pool) : null,
    }),
  });
  const targets = useTargets();
  const names = targets.map((one) => one.storage);
  const storage = job ? form.values.storage : pick(form.values.storage, names);
  const inherited = useStorageConfigs().data?.find((one) => one.storage === storage)?.["prune-backups"];
  return (
    <FormDialog
      title={job ? t("Edit backup job {{id}}", { id: job.id }) : t("Add backup job")}
      size="lg"
      submitLabel={job ? t("Save") : t("Add")}
      disabled={!job && !storage}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "id" : undefined)}
      onSubmit={async (values) => {
        if (!job) return api.post("/cluster/backup", createParams({ ...values, storage }));
        const params = updateParams(job, values);
        return Object.values(params).some((value) => value !== undefined) && api.put(jobPath(job.id), params);
      }}
    >
      {!job && !storage && <Notice tone="warn">{t("No storage accepts backups")}</Notice>}
      <SimpleGrid cols={twoColumns}>
        <Stack>
          <TextInput
            data-autofocus
            label={t("Name")}
            placeholder={t("Automatic")}
            disabled={job !== undefined}
            {...form.getInputProps("id")}
          />
          <TargetField targets={targets} {...form.getInputProps("storage")} value={storage} />
        </Stack>
        <ScheduleField
          presets={schedulePresets}
          value={form.values.schedule}
          error={form.errors.schedule}
          onChange={(schedule) => form.setFieldValue("schedule", schedule)}
        />
      </SimpleGrid>
      <SelectionFields form={form} />
      <Checkbox
        label={t("Set the retention for this job")}
        description={t("Otherwise the storage's retention applies: {{rules}}", { rules: describeRetention(inherited) })}
        {...form.getInputProps("ownRetention", checkbox)}
      />
      {form.values.ownRetention && <RetentionFields {...form.getInputProps("prune-backups")} />}
      <NativeSelect
        label={t("Notify")}
        description={t("The matchers on the Notifications page decide who is notified.")}
        data={choices({ always: t("After every run"), failure: t("Only on failure") })}
        {...form.getInputProps("mailnotification")}
      />
      <Checkbox label={t("Enabled")} {...form.getInputProps("enabled", checkbox)} />
      <Advanced>
        <ModeField {...form.getInputProps("mode")} />
        <SimpleGrid cols={twoColumns}>
          <CompressionField
            target={targets.find((one) => one.storage === storage)}
            {...form.getInputProps("compress")}
          />
          <BandwidthInput
            unit="KiB"
            label={t("Bandwidth limit (MiB/s)")}
            placeholder={t("Default")}
            {...form.getInputProps("bwlimit")}
          />
        </SimpleGrid>
        <NotesField {...form.getInputProps("notes-template")} />
        <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
        <Checkbox
          label={t("Repeat missed runs")}
          description={t("A node that was down at the scheduled time runs the job when it is back.")}
          {...form.getInputProps("repeat-missed", checkbox)}
        />
      </Advanced>
    </FormDialog>
  );
}

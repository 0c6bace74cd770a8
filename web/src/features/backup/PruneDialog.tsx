import { NativeSelect, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useDebouncedValue } from "@mantine/hooks";

import { api, byName, useCan, useGet } from "@/api";
import { placePath } from "@/features/storage/storages";
import { plural, t } from "@/i18n";
import { DataTable, Empty, followTask, formatTime, FormDialog, Loaded, Paged, Panel, Status, type Tone } from "@/ui";

import { type Entry, mayUse, type Source, sourceName, subjectName } from "./backups";
import { keepAll, retentionRules } from "./retention";
import RetentionFields from "./RetentionFields";

interface Verdict {
  volid: string;
  type: Entry["subtype"];
  vmid?: number;
  ctime: number;
  mark: string;
}

function Mark({ mark }: { mark: string }) {
  const marks: Record<string, [Tone, string]> = {
    keep: ["good", t("Keep")],
    remove: ["bad", t("Delete")],
    protected: ["info", t("Protected")],
    renamed: ["neutral", t("Keep (renamed)")],
  };
  const [tone, label] = marks[mark] ?? ["neutral", mark];
  return <Status tone={tone}>{label}</Status>;
}

function Preview({ verdicts }: { verdicts: Verdict[] }) {
  return (
    <Panel flush>
      <Paged rows={verdicts.toSorted((a, b) => (a.vmid ?? 0) - (b.vmid ?? 0) || b.ctime - a.ctime)}>
        {(rows) => (
          <DataTable
            label={t("Preview")}
            rows={rows}
            rowKey={({ volid }) => volid}
            empty={<Empty title={t("No backups")} />}
            columns={[
              { title: t("Guest"), render: ({ type, vmid }) => subjectName({ subtype: type, vmid }) },
              { title: t("Time"), render: ({ ctime }) => formatTime(ctime) },
              { title: t("Result"), render: ({ mark }) => <Mark mark={mark} /> },
            ]}
          />
        )}
      </Paged>
    </Panel>
  );
}

interface Props {
  source: Source;
  entries: Entry[];
  /** The storage's own rules. */
  retention?: string;
}

export function PruneDialog({ source, entries, retention }: Props) {
  const can = useCan();
  const guests = new Map(
    entries
      .filter(({ vmid }) => vmid && mayUse(can, source.storage, vmid))
      .map((entry) => [`${entry.subtype}/${entry.vmid}`, subjectName(entry)]),
  );
  const scopes = [
    ...(mayUse(can, source.storage) ? [{ value: "", label: t("All backups") }] : []),
    ...[...guests].map(([value, label]) => ({ value, label })).sort((a, b) => byName(a.label, b.label)),
  ];
  const form = useForm({
    initialValues: { scope: scopes[0]?.value ?? "", "prune-backups": retentionRules(retention) },
  });
  const [rules] = useDebouncedValue(form.values["prune-backups"], 250);
  const [type, vmid] = form.values.scope.split("/");
  const params = { "prune-backups": rules || keepAll, type: type || undefined, vmid };
  const apiPath = `${placePath(source)}/prunebackups`;
  const preview = useGet<Verdict[]>(apiPath, params, { poll: false });
  // Only the rules whose preview is shown may be applied.
  const current = rules === form.values["prune-backups"] && !preview.error ? preview.data : undefined;
  const count = current?.filter(({ mark }) => mark === "remove").length ?? 0;
  const title = t("Prune backups on {{storage}}", { storage: sourceName(source) });
  return (
    <FormDialog
      title={title}
      size="lg"
      submitLabel={count > 0 ? plural(count, "Delete {{count}} backup", "Delete {{count}} backups") : t("Prune")}
      danger
      disabled={count === 0}
      form={form}
      onSubmit={() => followTask(title, api.delete(apiPath, params))}
    >
      <NativeSelect data-autofocus label={t("Apply to")} data={scopes} {...form.getInputProps("scope")} />
      <RetentionFields {...form.getInputProps("prune-backups")} />
      <Loaded query={preview}>{(verdicts) => <Preview verdicts={verdicts} />}</Loaded>
      {current && count === 0 && <Text size="sm">{t("These rules delete nothing.")}</Text>}
    </FormDialog>
  );
}

import { Checkbox } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, type Guest, guestLabel, path, useGet, useGuest } from "@/api";
import { t } from "@/i18n";
import { followTask, FormDialog, Notice, pick } from "@/ui";

import { CompressionField, ModeField, NotesField, TargetField } from "./OptionFields";
import { defaultNotes, toTemplate, useTargets } from "./options";
import { describeRetention, retentionRules, type StoredRetention } from "./retention";

export default function BackupDialog({ guest: opened }: { guest: Guest }) {
  const guest = useGuest(opened.vmid) ?? opened;
  const targets = useTargets(guest.node);
  const form = useForm({
    initialValues: {
      storage: "",
      mode: "snapshot",
      compress: "zstd",
      "notes-template": defaultNotes,
      protected: false,
      remove: false,
    },
  });
  const storage = pick(
    form.values.storage,
    targets.map((one) => one.storage),
  );
  const target = targets.find((one) => one.storage === storage);
  const vzdump = path`/nodes/${guest.node}/vzdump`;
  const retention = useGet<{ "prune-backups"?: StoredRetention }>(
    `${vzdump}/defaults`,
    { storage },
    { poll: false, enabled: storage !== "" },
  ).data?.["prune-backups"];
  const prunes = retentionRules(retention) !== "";
  const title = t("Back up {{name}}", { name: guestLabel(guest) });
  return (
    <FormDialog
      title={title}
      submitLabel={t("Back up")}
      disabled={!target}
      form={form}
      onSubmit={(values) =>
        followTask(
          title,
          api.post(vzdump, {
            ...values,
            vmid: guest.vmid,
            storage,
            compress: target?.plugintype === "kopia" ? undefined : values.compress,
            "notes-template": toTemplate(values["notes-template"]) || undefined,
            remove: prunes && values.remove,
          }),
        )
      }
    >
      {target ? (
        <TargetField data-autofocus targets={targets} {...form.getInputProps("storage")} value={storage} />
      ) : (
        <Notice tone="warn">{t("No storage on {{node}} accepts backups from you.", { node: guest.node })}</Notice>
      )}
      <ModeField {...form.getInputProps("mode")} />
      <CompressionField target={target} {...form.getInputProps("compress")} />
      <NotesField {...form.getInputProps("notes-template")} />
      <Checkbox
        label={t("Protected")}
        description={t("A protected backup cannot be pruned or deleted.")}
        {...form.getInputProps("protected", { type: "checkbox" })}
      />
      {prunes && (
        <Checkbox
          label={t("Prune this guest's older backups afterwards")}
          description={describeRetention(retention)}
          {...form.getInputProps("remove", { type: "checkbox" })}
        />
      )}
    </FormDialog>
  );
}

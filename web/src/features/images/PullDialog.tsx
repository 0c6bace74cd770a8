import { NativeSelect, Text } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path } from "@/api";
import type { Image } from "@/api/wire";
import { t } from "@/i18n";
import { followTask, FormDialog, Notice } from "@/ui";

import { noTarget, useTargets } from "./targets";

export function PullDialog({ image }: { image: Image }) {
  const targets = useTargets(image.kind);
  const form = useForm({ initialValues: { storage: "" } });
  const target = targets.find(({ value }) => value === form.values.storage) ?? targets[0];
  const { name, kind } = image;
  const title = t("Download {{name}}", { name });
  return (
    <FormDialog
      title={title}
      submitLabel={t("Download")}
      form={form}
      disabled={!target}
      onSubmit={async () => {
        if (!target) return;
        const params = { name, kind, storage: target.storage };
        await followTask(title, api.post(path`/sauh/nodes/${target.node}/images/pull`, params));
      }}
    >
      <Text size="sm">{t("New guests then use the current version. Existing guests do not change.")}</Text>
      {target ? (
        <NativeSelect
          data-autofocus
          label={t("Storage")}
          data={targets.map(({ value, label }) => ({ value, label }))}
          {...form.getInputProps("storage")}
          value={target.value}
        />
      ) : (
        <Notice tone="info">{noTarget(kind)}</Notice>
      )}
    </FormDialog>
  );
}

import { Checkbox, NativeSelect, Textarea, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, setOrDelete } from "@/api";
import type { ImageSource } from "@/api/wire";
import { t } from "@/i18n";
import { choices, FormDialog, required } from "@/ui";

export const sourcesPath = "/sauh/images/sources";
export const sourcePath = (name: string) => sourcesPath + path`/${name}`;

export const sourceTypes = (): Record<string, string> => ({
  index: t("Image index"),
  aplinfo: t("Proxmox VE template index"),
  builder: t("Debian builder"),
});

export function SourceDialog({ stored }: { stored?: ImageSource }) {
  const form = useForm({
    initialValues: {
      name: stored?.name ?? "",
      type: stored?.type ?? "index",
      url: stored?.url ?? "",
      signed: !stored || stored.keys !== undefined,
      key: "",
      comment: stored?.comment ?? "",
    },
    validate: {
      name: required,
      url: (url, { type }) => (type === "builder" ? null : required(url)),
      key: (key, { type, signed }) => (type !== "builder" && signed && !stored?.keys ? required(key) : null),
    },
  });
  const builder = form.values.type === "builder";
  return (
    <FormDialog
      title={stored ? t("Edit source {{name}}", { name: stored.name }) : t("Add source")}
      submitLabel={stored ? t("Save") : t("Add")}
      form={form}
      onSubmit={({ name, type, url, signed, key, comment }) => {
        // An empty field keeps the stored key.
        const keyParam = signed && !builder ? key.trim() || undefined : "";
        const settings = { url: url.trim(), comment, key: keyParam };
        return stored
          ? api.put(sourcePath(name), setOrDelete(settings))
          : api.post(sourcesPath, { name, type, ...setOrDelete(settings, {}) });
      }}
    >
      {!stored && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("name")} />}
      {!stored && <NativeSelect label={t("Type")} data={choices(sourceTypes())} {...form.getInputProps("type")} />}
      <TextInput
        label="URL"
        type="url"
        description={
          builder
            ? t("A Debian mirror. Leave it empty to use the node's own.")
            : t("The index is read and verified before the source is saved.")
        }
        {...form.getInputProps("url")}
      />
      {!builder && (
        <Checkbox label={t("Require a signature")} {...form.getInputProps("signed", { type: "checkbox" })} />
      )}
      {!builder && form.values.signed && (
        <Textarea
          label={t("OpenPGP public key")}
          description={stored?.keys && t("Leave it empty to keep the key {{key}}.", { key: stored.keys.join(", ") })}
          placeholder="-----BEGIN PGP PUBLIC KEY BLOCK-----"
          rows={4}
          spellCheck={false}
          {...form.getInputProps("key")}
        />
      )}
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
    </FormDialog>
  );
}

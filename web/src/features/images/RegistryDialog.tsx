import { Autocomplete, NativeSelect, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useState } from "react";

import { api, path, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { errorText, followTask, FormDialog, Notice, required } from "@/ui";

import { noTarget, useTargets } from "./targets";

export function RegistryDialog() {
  const can = useCan();
  const targets = useTargets("lxc", (node) => can(`/nodes/${node}`, "Sys.AccessNetwork"));
  const form = useForm({
    initialValues: { reference: "", tag: "", storage: "" },
    validate: { reference: required },
  });
  const target = targets.find(({ value }) => value === form.values.storage) ?? targets[0];

  // The node contacts the registry, so query only a complete name instead of each keystroke.
  const [repository, setRepository] = useState("");
  const tags = useGet<string[]>(
    path`/nodes/${target?.node ?? ""}/query-oci-repo-tags`,
    { reference: repository },
    { enabled: target !== undefined && repository !== "", poll: false, live: false },
  );
  const finish = () => {
    const [name, tag] = splitTag(form.values.reference);
    form.setValues({ reference: name, tag: tag ?? form.values.tag });
    setRepository(name);
  };
  return (
    <FormDialog
      title={t("Pull from a registry")}
      submitLabel={t("Download")}
      form={form}
      disabled={!target}
      onSubmit={async (values) => {
        if (!target) return;
        const [name, tag] = splitTag(values.reference);
        const reference = `${name}:${tag ?? (values.tag.trim() || "latest")}`;
        await followTask(
          t("Download {{name}}", { name: reference }),
          api.post(path`/nodes/${target.node}/storage/${target.storage}/oci-registry-pull`, { reference }),
        );
      }}
    >
      <TextInput
        data-autofocus
        label={t("OCI repository")}
        placeholder="docker.io/library/nginx"
        description={tags.error ? errorText(tags.error) : t("The image becomes a container template.")}
        spellCheck={false}
        {...form.getInputProps("reference")}
        onBlur={finish}
      />
      <Autocomplete
        label={t("Image tag")}
        placeholder="latest"
        data={[...new Set(tags.data)]}
        limit={50}
        {...form.getInputProps("tag")}
      />
      {target ? (
        <NativeSelect
          label={t("Storage")}
          data={targets.map(({ value, label }) => ({ value, label }))}
          {...form.getInputProps("storage")}
          value={target.value}
        />
      ) : (
        <Notice tone="info">{noTarget("lxc")}</Notice>
      )}
    </FormDialog>
  );
}

/** Splits a pasted reference such as docker://host:5000/app:1.0. */
function splitTag(reference: string): [name: string, tag?: string] {
  const text = reference.trim().replace(/^docker:\/\//, "");
  const tag = /:([^:/]+)$/.exec(text);
  return tag ? [text.slice(0, tag.index), tag[1]] : [text];
}

import { NativeSelect, Textarea, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, useIsRoot } from "@/api";
import type { ACMEPlugin } from "@/api/wire";
import { t } from "@/i18n";
import {
  AddButton,
  confirm,
  DataTable,
  Empty,
  FormDialog,
  Loaded,
  NumberInput,
  openDialog,
  Panel,
  required,
} from "@/ui";

import { pluginsPath, usePlugins } from "./acme";

const pluginPath = (id: string) => path`/cluster/acme/plugins/${id}`;
const defaultDelay = 30;
const apiNames = (): Record<string, string> => ({ nsupdate: t("DNS update (RFC 2136)"), hook: t("Hook program") });
const examples: Record<string, string> = {
  nsupdate: "NSUPDATE_SERVER=ns1.example.com\nNSUPDATE_TSIG=hmac-sha256:NAME:SECRET",
  hook: "HOOK=/usr/local/bin/acme-hook\nAPI_TOKEN=SECRET",
};
const base64 = (text: string) => btoa(String.fromCodePoint(...new TextEncoder().encode(text)));

function PluginDialog({ stored }: { stored?: ACMEPlugin }) {
  const root = useIsRoot();
  const types = { ...(stored?.api && { [stored.api]: stored.api }), ...apiNames() };
  const form = useForm({
    initialValues: {
      id: stored?.plugin ?? "",
      api: stored?.api ?? "nsupdate",
      data: "",
      "validation-delay": stored?.["validation-delay"] ?? defaultDelay,
    },
    validate: { id: required, "validation-delay": required, data: (data) => (stored ? null : required(data)) },
  });
  return (
    <FormDialog
      title={stored ? t("Edit DNS plugin {{name}}", { name: stored.plugin }) : t("Add DNS plugin")}
      submitLabel={stored ? t("Save") : t("Add")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "id" : undefined)}
      onSubmit={({ id, data, ...values }) => {
        const params = { ...values, data: data.trim() ? base64(data) : undefined };
        return stored
          ? api.put(pluginPath(id), { ...params, digest: stored.digest })
          : api.post(pluginsPath, { ...params, id, type: "dns" });
      }}
    >
      {!stored && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("id")} />}
      <NativeSelect
        label={t("Type")}
        data={Object.entries(types).map(([value, label]) => ({
          value,
          label,
          disabled: value === "hook" && !root,
        }))}
        {...form.getInputProps("api")}
      />
      <Textarea
        label={t("Settings")}
        description={stored ? t("They cannot be shown. Leave the field empty to keep them.") : undefined}
        placeholder={examples[form.values.api]}
        rows={4}
        spellCheck={false}
        autoComplete="off"
        {...form.getInputProps("data")}
      />
      <NumberInput label={t("Wait for the name servers (s)")} min={0} {...form.getInputProps("validation-delay")} />
    </FormDialog>
  );
}

export function AcmePlugins() {
  const query = usePlugins();
  const root = useIsRoot();
  const remove = (name: string) =>
    confirm({
      title: t("Delete DNS plugin {{name}}?", { name }),
      message: t("The certificates that use it can no longer be renewed."),
      submitLabel: t("Delete"),
      danger: true,
      onConfirm: () => api.delete(pluginPath(name)),
    });
  return (
    <Panel title={t("DNS plugins")} actions={<AddButton label={t("Add plugin")} dialog={<PluginDialog />} />} flush>
      <Loaded query={query}>
        {(plugins) => (
          <DataTable
            label={t("DNS plugins")}
            rows={plugins.filter(({ type }) => type === "dns")}
            rowKey={({ plugin }) => plugin}
            actions={(row) => [
              {
                label: t("Edit"),
                hidden: row.api === "hook" && !root,
                onClick: () => openDialog(<PluginDialog stored={row} />),
              },
              { label: t("Delete"), danger: true, onClick: () => remove(row.plugin) },
            ]}
            empty={
              <Empty title={t("No DNS plugins")}>
                {t("You need one if the certificate authority cannot reach port 80 of the nodes.")}
              </Empty>
            }
            columns={[
              { title: t("Name"), render: ({ plugin }) => plugin },
              { title: t("Type"), render: (row) => apiNames()[row.api ?? ""] ?? row.api },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

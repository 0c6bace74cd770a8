import { NativeSelect, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, setOrDelete, waitTask } from "@/api";
import { t } from "@/i18n";
import { FormDialog, Notice, required } from "@/ui";

import { clusterCertificatePath, standalone, useAccounts, usePlugins } from "./acme";

interface Order {
  domains: string;
  account: string;
  plugin: string;
  alias: string;
}

const maxDomains = 6;
const names = (domains: string) => domains.split(/[\s,;]+/).filter(Boolean);

async function orderForNode(node: string, { domains, account, plugin, alias }: Order) {
  const list = names(domains);
  const options = Array.from({ length: maxDomains }, (_, index) => [
    `acmedomain${index}`,
    list[index] ? `domain=${list[index]},plugin=${plugin}${alias && `,alias=${alias}`}` : "",
  ]);
  await api.put(
    path`/nodes/${node}/config`,
    setOrDelete({ ...Object.fromEntries(options), acme: `account=${account}` }),
  );
  return api.post(path`/nodes/${node}/certificates/acme/certificate`, { force: true });
}

/** Orders a certificate for a node's domains, or without a node for the cluster's name. */
export default function OrderDialog({ node, initial }: { node?: string; initial: Partial<Order> }) {
  const accounts = useAccounts().data?.map(({ name }) => name);
  const plugins = usePlugins().data?.filter(({ type, disable }) => type === "dns" && !disable) ?? [];
  const form = useForm<Order>({
    initialValues: {
      domains: initial.domains ?? "",
      account: initial.account ?? "",
      plugin: initial.plugin ?? standalone,
      alias: initial.alias ?? "",
    },
    validate: {
      domains: (value) =>
        names(value).length > maxDomains ? t("Use at most {{count}} names.", { count: maxDomains }) : required(value),
    },
  });
  const account = accounts?.find((name) => name === form.values.account) ?? accounts?.[0] ?? "";
  const byDns = form.values.plugin !== standalone;
  return (
    <FormDialog
      title={t("Order a certificate for {{name}}", { name: node ?? form.values.domains })}
      submitLabel={t("Order certificate")}
      form={form}
      disabled={!account}
      fields={Object.fromEntries(Array.from({ length: maxDomains }, (_, index) => [`acmedomain${index}`, "domains"]))}
      onSubmit={({ domains, plugin, alias }) => {
        const order = { account, plugin, alias: byDns ? alias.trim() : "" };
        return waitTask(node ? orderForNode(node, { ...order, domains }) : api.post(clusterCertificatePath, order));
      }}
    >
      {accounts?.length === 0 && (
        <Notice tone="warn">{t("Log in as root@pam, and add an ACME account under Settings, Certificates.")}</Notice>
      )}
      {node && (
        <TextInput
          data-autofocus
          label={t("DNS names")}
          placeholder={`${node}.example.com`}
          {...form.getInputProps("domains")}
        />
      )}
      <NativeSelect label={t("Account")} data={accounts ?? []} {...form.getInputProps("account")} value={account} />
      <NativeSelect
        label={t("Challenge")}
        data={[
          { value: standalone, label: t("HTTP, on port 80") },
          ...plugins.map(({ plugin }) => ({ value: plugin, label: `DNS (${plugin})` })),
        ]}
        {...form.getInputProps("plugin")}
      />
      {byDns && (
        <TextInput
          label={t("Alias")}
          description={t("Only if a CNAME record delegates the challenge to another domain.")}
          {...form.getInputProps("alias")}
        />
      )}
      <Text size="sm" c="dimmed">
        {t("It replaces the present certificate for these names, and is renewed automatically.")}
      </Text>
    </FormDialog>
  );
}

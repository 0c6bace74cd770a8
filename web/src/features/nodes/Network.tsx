import { Button, SimpleGrid, Textarea, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { FormDialog, Loaded, openDialog, Panel, PlainText, Properties } from "@/ui";

import { Addresses } from "./Addresses";
import { Interfaces, list } from "./Interfaces";

const servers = ["dns1", "dns2", "dns3"] as const;
type Dns = Partial<Record<"search" | (typeof servers)[number], string>>;
type Hosts = { data: string; digest: string };

function DnsDialog({ node, dns }: { node: string; dns: Dns }) {
  const form = useForm({ initialValues: { search: "", dns1: "", dns2: "", dns3: "", ...dns } });
  return (
    <FormDialog
      title={t("Edit DNS of {{node}}", { node })}
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) =>
        api.put(path`/nodes/${node}/dns`, {
          search: values.search,
          ...Object.fromEntries(servers.map((name) => [name, values[name].trim() || undefined])),
        })
      }
    >
      <TextInput data-autofocus label={t("Search domain")} {...form.getInputProps("search")} />
      {servers.map((name, index) => (
        <TextInput key={name} label={t("DNS server {{number}}", { number: index + 1 })} {...form.getInputProps(name)} />
      ))}
    </FormDialog>
  );
}

function HostsDialog({ node, hosts }: { node: string; hosts: Hosts }) {
  const form = useForm({ initialValues: hosts });
  return (
    <FormDialog
      title={t("Edit the hosts file of {{node}}", { node })}
      size="lg"
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) => api.post(path`/nodes/${node}/hosts`, values)}
    >
      <Textarea
        data-autofocus
        label={t("Entries")}
        description={t("One IP address per line, followed by its host names.")}
        autosize
        minRows={8}
        maxRows={20}
        spellCheck={false}
        styles={{ input: { fontFamily: "var(--mantine-font-family-monospace)" } }}
        {...form.getInputProps("data")}
      />
    </FormDialog>
  );
}

export function Network({ node }: { node: string }) {
  const can = useCan();
  const mayEdit = can(`/nodes/${node}`, "Sys.Modify");
  const seesHosts = can("/", "Sys.Audit");
  const dns = useGet<Dns>(path`/nodes/${node}/dns`);
  const hosts = useGet<Hosts>(path`/nodes/${node}/hosts`, undefined, { enabled: seesHosts });
  const editDns = mayEdit && dns.data && (
    <Button variant="default" onClick={() => openDialog(<DnsDialog node={node} dns={dns.data} />)}>
      {t("Edit DNS")}
    </Button>
  );
  const editHosts = mayEdit && hosts.data && (
    <Button variant="default" onClick={() => openDialog(<HostsDialog node={node} hosts={hosts.data} />)}>
      {t("Edit hosts")}
    </Button>
  );
  return (
    <>
      <Interfaces node={node} />
      <Addresses node={node} />
      <SimpleGrid cols={{ base: 1, sm: 2 }}>
        <Panel title="DNS" actions={editDns}>
          <Loaded query={dns}>
            {({ search, dns1, dns2, dns3 }) => (
              <Properties
                rows={[
                  [t("Search domain"), list(search)],
                  [t("DNS servers"), list(dns1, dns2, dns3)],
                ]}
              />
            )}
          </Loaded>
        </Panel>
        {seesHosts && (
          <Panel title={t("Hosts file")} actions={editHosts}>
            <Loaded query={hosts}>{({ data }) => <PlainText text={data} label={t("Hosts file")} />}</Loaded>
          </Panel>
        )}
      </SimpleGrid>
    </>
  );
}

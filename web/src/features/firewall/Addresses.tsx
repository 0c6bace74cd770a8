import { Checkbox, Group, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, type Params, path, useGet } from "@/api";
import { t } from "@/i18n";
import {
  ActionMenu,
  AddButton,
  confirm,
  DataTable,
  Empty,
  FormDialog,
  Loaded,
  openDialog,
  Panel,
  required,
  Status,
} from "@/ui";

import { type Scope, slow } from "./scope";

interface Entry {
  name?: string;
  cidr?: string;
  nomatch?: number;
  comment?: string;
}

interface EntryDialogProps {
  title: string;
  /** The fields besides the comment. */
  show: ("name" | "cidr" | "nomatch")[];
  entry?: Entry;
  send: (params: Params) => Promise<unknown>;
}

/** The form for an alias, an IP set, an address in a set, or a security group. */
export function EntryDialog({ title, show, entry, send }: EntryDialogProps) {
  const form = useForm({
    initialValues: {
      name: entry?.name ?? "",
      cidr: entry?.cidr ?? "",
      nomatch: entry?.nomatch === 1,
      comment: entry?.comment ?? "",
    },
    validate: Object.fromEntries(show.filter((key) => key !== "nomatch").map((key) => [key, required])),
  });
  return (
    <FormDialog
      title={title}
      submitLabel={entry ? t("Save") : t("Add")}
      form={form}
      fields={{ group: "name" }}
      fieldFor={(error) => (error.kind === "exists" ? show[0] : undefined)}
      onSubmit={(values) =>
        send({ ...Object.fromEntries(show.map((key) => [key, values[key]])), comment: values.comment })
      }
    >
      {show.includes("name") && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("name")} />}
      {show.includes("cidr") && (
        <TextInput
          data-autofocus
          label={t("Address or network")}
          placeholder="192.0.2.0/24"
          {...form.getInputProps("cidr")}
        />
      )}
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
      {show.includes("nomatch") && (
        <Checkbox label={t("Exclude from the set")} {...form.getInputProps("nomatch", { type: "checkbox" })} />
      )}
    </FormDialog>
  );
}

export function deleteAction(name: string, message: string, onConfirm: () => Promise<unknown>) {
  return {
    label: t("Delete"),
    danger: true,
    onClick: () =>
      confirm({ title: t("Delete {{name}}?", { name }), message, submitLabel: t("Delete"), danger: true, onConfirm }),
  };
}

export function Aliases({ base, mayEdit }: Scope) {
  const list = `${base}/aliases`;
  const query = useGet<(Entry & { name: string })[]>(list, undefined, slow);
  const add = <EntryDialog title={t("Add alias")} show={["name", "cidr"]} send={(params) => api.post(list, params)} />;
  return (
    <Panel title={t("Aliases")} actions={mayEdit && <AddButton secondary label={t("Add alias")} dialog={add} />} flush>
      <Loaded query={query}>
        {(aliases) => (
          <DataTable
            label={t("Aliases")}
            rows={aliases}
            rowKey={({ name }) => name}
            actions={(alias) => {
              const at = list + path`/${alias.name}`;
              const edit = (
                <EntryDialog
                  title={t("Edit {{name}}", { name: alias.name })}
                  show={["cidr"]}
                  entry={alias}
                  send={(params) => api.put(at, params)}
                />
              );
              const remove = deleteAction(alias.name, t("It cannot be deleted while a rule uses it."), () =>
                api.delete(at),
              );
              return mayEdit ? [{ label: t("Edit"), onClick: () => openDialog(edit) }, remove] : [];
            }}
            empty={
              <Empty title={t("No aliases")}>
                {t("An alias gives an address or a network a name for use in rules.")}
              </Empty>
            }
            columns={[
              { title: t("Name"), render: ({ name }) => name },
              { title: t("Address or network"), render: ({ cidr }) => cidr },
              { title: t("Comment"), render: ({ comment }) => comment, wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

function IpSet({ scope, name, comment }: { scope: Scope; name: string; comment?: string }) {
  const list = scope.base + path`/ipset/${name}`;
  const query = useGet<(Entry & { cidr: string })[]>(list, undefined, slow);
  const title = t("IP set {{name}}", { name });
  const add = (
    <EntryDialog
      title={t("Add an address to {{name}}", { name })}
      show={["cidr", "nomatch"]}
      send={(params) => api.post(list, params)}
    />
  );
  const buttons = (
    <>
      <AddButton secondary label={t("Add address")} dialog={add} />
      <ActionMenu
        name={title}
        actions={[
          deleteAction(title, t("All its addresses are deleted too."), () => api.delete(list, { force: true })),
        ]}
      />
    </>
  );
  return (
    <Panel title={title} description={comment} actions={scope.mayEdit && buttons} flush>
      <Loaded query={query}>
        {(entries) => (
          <DataTable
            label={title}
            rows={entries}
            rowKey={({ cidr }) => cidr}
            actions={({ cidr }) =>
              scope.mayEdit ? [deleteAction(cidr, title, () => api.delete(list + path`/${cidr}`))] : []
            }
            empty={<Empty title={t("No addresses")} />}
            columns={[
              {
                title: t("Address or network"),
                render: ({ cidr, nomatch }) => (
                  <Group gap={8}>
                    {cidr}
                    {nomatch === 1 && <Status tone="warn">{t("Excluded")}</Status>}
                  </Group>
                ),
              },
              { title: t("Comment"), render: (entry) => entry.comment },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

export function IpSets(scope: Scope) {
  const list = `${scope.base}/ipset`;
  const query = useGet<{ name: string; comment?: string }[]>(list, undefined, slow);
  const dialog = <EntryDialog title={t("Add IP set")} show={["name"]} send={(params) => api.post(list, params)} />;
  const add = scope.mayEdit && <AddButton secondary label={t("Add IP set")} dialog={dialog} />;
  return (
    <Loaded query={query}>
      {(sets) =>
        sets.length === 0 ? (
          <Panel title={t("IP sets")} actions={add} flush>
            <Empty title={t("No IP sets")}>{t("An IP set lets one rule match many addresses.")}</Empty>
          </Panel>
        ) : (
          <>
            {sets.map(({ name, comment }) => (
              <IpSet key={name} scope={scope} name={name} comment={comment} />
            ))}
            <div>{add}</div>
          </>
        )
      }
    </Loaded>
  );
}

import { Autocomplete, Checkbox, NativeSelect } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconShieldLock } from "@tabler/icons-react";

import { api, type Can, guestAcl, splitList, useCan, useGet, useResources } from "@/api";
import { t } from "@/i18n";
import { AddButton, confirm, DataTable, Empty, FormDialog, Loaded, Panel, required, yesNo } from "@/ui";

import { useGroups, useRoles, useUsers } from "./data";
import { useConnections } from "./networks";

interface Entry {
  path: string;
  type: "user" | "group" | "token";
  ugid: string;
  roleid: string;
  propagate: number;
}

function mayGrant(can: Can, aclPath: string): boolean {
  const owner = { vms: "VM.Allocate", storage: "Datastore.Allocate", pool: "Pool.Allocate" }[
    aclPath.match(/^\/(\w+)\//)?.[1] ?? ""
  ];
  return can(aclPath, "Permissions.Modify", ...(owner ? [owner] : []));
}

function GrantDialog({ aclPath }: { aclPath?: string }) {
  const { guests, nodes, storages, pools } = useResources();
  const connections = useConnections();
  const users = useUsers().data ?? [];
  const groups = useGroups().data ?? [];
  const roles = useRoles().data ?? [];
  const form = useForm({
    initialValues: { path: aclPath ?? "", type: "users", who: "", roles: "PVEAuditor", propagate: true },
    validate: { path: required, who: required },
  });
  const paths = new Set([
    ..."/ /vms /nodes /storage /pool /access /sdn".split(" "),
    ...connections.map((connection) => connection.aclPath),
    ...pools.map(({ pool }) => `/pool/${pool}`),
    ...nodes.map(({ node }) => `/nodes/${node}`),
    ...storages.map(({ storage }) => `/storage/${storage}`),
    ...guests.map(guestAcl),
  ]);
  const subjects: Record<string, string[]> = {
    users: users.map(({ userid }) => userid),
    groups: groups.map(({ groupid }) => groupid),
    tokens: users.flatMap(({ userid, tokens }) => tokens.map(({ tokenid }) => `${userid}!${tokenid}`)),
  };
  return (
    <FormDialog
      title={aclPath ? t("Add a permission on {{path}}", { path: aclPath }) : t("Add permission")}
      submitLabel={t("Add")}
      form={form}
      fields={{ users: "who", groups: "who", tokens: "who" }}
      fieldFor={(error) => (error.kind === "not-found" ? "who" : undefined)}
      onSubmit={({ type, who, ...values }) => api.put("/access/acl", { ...values, [type]: who.trim() })}
    >
      {!aclPath && (
        <Autocomplete
          label={t("Path")}
          description={t("/ is the whole cluster, /vms all guests, and /vms/100 one guest.")}
          data={[...paths]}
          limit={30}
          {...form.getInputProps("path")}
        />
      )}
      <NativeSelect
        label={t("Type")}
        data={[
          { value: "users", label: t("User") },
          { value: "groups", label: t("Group") },
          { value: "tokens", label: t("API token") },
        ]}
        {...form.getInputProps("type")}
      />
      <Autocomplete
        label={t("Name")}
        data={subjects[form.values.type] ?? []}
        limit={30}
        {...form.getInputProps("who")}
      />
      <NativeSelect
        label={t("Role")}
        description={splitList(roles.find(({ roleid }) => roleid === form.values.roles)?.privs).join(", ")}
        data={roles.map(({ roleid }) => roleid)}
        {...form.getInputProps("roles")}
      />
      <Checkbox label={t("Include subpaths")} {...form.getInputProps("propagate", { type: "checkbox" })} />
    </FormDialog>
  );
}

/** The access control list: all of it, or the entries on one path and those that it inherits. */
export default function PermissionsPanel({ aclPath }: { aclPath?: string }) {
  const query = useGet<Entry[]>("/access/acl", undefined, { poll: 30_000 });
  const can = useCan();
  const applies = (entry: Entry) =>
    aclPath === undefined ||
    entry.path === aclPath ||
    (entry.propagate === 1 && aclPath.startsWith(entry.path.replace(/\/?$/, "/")));
  const mayAdd = aclPath
    ? mayGrant(can, aclPath)
    : can.anywhere("Permissions.Modify", "VM.Allocate", "Datastore.Allocate", "Pool.Allocate");
  const remove = ({ path, type, ugid, roleid }: Entry) =>
    confirm({
      title: t("Remove the role {{role}} from {{name}}?", { role: roleid, name: ugid }),
      message: t("The role no longer applies on {{path}}.", { path }),
      submitLabel: t("Remove"),
      danger: true,
      onConfirm: () => api.put("/access/acl", { path, roles: roleid, [`${type}s`]: ugid, delete: true }),
    });
  return (
    <Panel
      title={t("Permissions")}
      actions={mayAdd && <AddButton label={t("Add permission")} dialog={<GrantDialog aclPath={aclPath} />} />}
      flush
    >
      <Loaded query={query}>
        {(entries) => (
          <DataTable
            label={t("Permissions")}
            rows={entries.filter(applies)}
            rowKey={(entry) => `${entry.path} ${entry.type} ${entry.ugid} ${entry.roleid}`}
            rowName={(entry) => `${entry.ugid}, ${entry.roleid}, ${entry.path}`}
            actions={(entry) => [
              {
                label: t("Remove"),
                danger: true,
                hidden: !mayGrant(can, entry.path) || (aclPath ?? entry.path) !== entry.path,
                onClick: () => remove(entry),
              },
            ]}
            empty={
              <Empty icon={IconShieldLock} title={t("No permissions")}>
                {t("A permission gives a user, group or token a role on a path.")}
              </Empty>
            }
            columns={[
              { title: t("Path"), render: ({ path }) => path, sort: ({ path }) => path },
              { title: t("Name"), render: ({ ugid }) => ugid, sort: ({ ugid }) => ugid },
              {
                title: t("Type"),
                render: ({ type }) => ({ user: t("User"), group: t("Group"), token: t("API token") })[type],
                wide: true,
              },
              { title: t("Role"), render: ({ roleid }) => roleid, sort: ({ roleid }) => roleid },
              {
                title: t("Includes subpaths"),
                render: ({ propagate }) => yesNo(propagate),
                wide: true,
              },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

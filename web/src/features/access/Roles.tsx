import { Box, Checkbox, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, splitList, useCan } from "@/api";
import { t } from "@/i18n";
import { AddButton, confirm, DataTable, Empty, FormDialog, Loaded, openDialog, Panel, required, Status } from "@/ui";

import { type Role, useRoles } from "./data";

/** Edits `role`, or creates a role that starts with the privileges of `from`. */
function RoleDialog({ role, from = role }: { role?: Role; from?: Role }) {
  const all = splitList(useRoles().data?.find(({ roleid }) => roleid === "Administrator")?.privs);
  const form = useForm({
    initialValues: { roleid: role?.roleid ?? "", privs: splitList(from?.privs) },
    validate: { roleid: required },
  });
  return (
    <FormDialog
      title={role ? t("Edit role {{name}}", { name: role.roleid }) : t("Create role")}
      size="xl"
      submitLabel={role ? t("Save") : t("Create")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "roleid" : undefined)}
      onSubmit={({ roleid, privs }) =>
        role
          ? api.put(path`/access/roles/${roleid}`, { privs: privs.join(",") })
          : api.post("/access/roles", { roleid, privs: privs.join(",") })
      }
    >
      {!role && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("roleid")} />}
      <Checkbox.Group label={t("Privileges")} {...form.getInputProps("privs")}>
        <Box mt={6} style={{ columns: "260px 3" }}>
          {all.map((privilege) => (
            <Checkbox key={privilege} value={privilege} label={privilege} pb={8} style={{ breakInside: "avoid" }} />
          ))}
        </Box>
      </Checkbox.Group>
    </FormDialog>
  );
}

export function Roles() {
  const query = useRoles();
  const mayEdit = useCan()("/access", "Sys.Modify");
  const remove = ({ roleid }: Role) =>
    confirm({
      title: t("Delete role {{name}}?", { name: roleid }),
      message: t("Everyone who has this role loses its privileges."),
      submitLabel: t("Delete"),
      danger: true,
      onConfirm: () => api.delete(path`/access/roles/${roleid}`),
    });
  return (
    <Panel title={t("Roles")} actions={mayEdit && <AddButton label={t("Create role")} dialog={<RoleDialog />} />} flush>
      <Loaded query={query}>
        {(roles) => (
          <DataTable
            label={t("Roles")}
            rows={roles.toSorted((a, b) => a.special - b.special)}
            rowKey={({ roleid }) => roleid}
            actions={(role) => [
              {
                label: t("Edit"),
                hidden: !mayEdit || role.special === 1,
                onClick: () => openDialog(<RoleDialog role={role} />),
              },
              { label: t("Duplicate"), hidden: !mayEdit, onClick: () => openDialog(<RoleDialog from={role} />) },
              { label: t("Delete"), hidden: !mayEdit || role.special === 1, danger: true, onClick: () => remove(role) },
            ]}
            empty={<Empty title={t("No roles")} />}
            columns={[
              { title: t("Name"), render: ({ roleid }) => roleid, sort: ({ roleid }) => roleid },
              {
                title: t("Type"),
                render: ({ special }) => (
                  <Status tone={special ? "neutral" : "info"}>{special ? t("Built-in") : t("Custom")}</Status>
                ),
                wide: true,
              },
              {
                title: t("Privileges"),
                render: ({ roleid, privs }) => (
                  <Text size="xs" c="dimmed" py={4}>
                    {roleid === "Administrator" ? t("All privileges") : splitList(privs).join(", ") || t("None")}
                  </Text>
                ),
              },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

import { TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconUsersGroup } from "@tabler/icons-react";

import { api, path, splitList, useCan } from "@/api";
import { t } from "@/i18n";
import { AddButton, confirm, DataTable, Empty, FormDialog, Loaded, openDialog, Panel, required } from "@/ui";

import { useGroups, type UserGroup } from "./data";

function GroupDialog({ group }: { group?: UserGroup }) {
  const form = useForm({
    initialValues: { groupid: group?.groupid ?? "", comment: group?.comment ?? "" },
    validate: { groupid: required },
  });
  return (
    <FormDialog
      title={group ? t("Edit group {{name}}", { name: group.groupid }) : t("Create group")}
      submitLabel={group ? t("Save") : t("Create")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "groupid" : undefined)}
      onSubmit={(values) =>
        group
          ? api.put(path`/access/groups/${group.groupid}`, { comment: values.comment })
          : api.post("/access/groups", values)
      }
    >
      {!group && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("groupid")} />}
      <TextInput data-autofocus label={t("Comment")} {...form.getInputProps("comment")} />
    </FormDialog>
  );
}

export function Groups() {
  const query = useGroups();
  const mayEdit = useCan()("/access/groups", "Group.Allocate");
  const remove = ({ groupid }: UserGroup) =>
    confirm({
      title: t("Delete group {{name}}?", { name: groupid }),
      message: t("Its members lose the permissions that they have through this group."),
      submitLabel: t("Delete"),
      danger: true,
      onConfirm: () => api.delete(path`/access/groups/${groupid}`),
    });
  return (
    <Panel
      title={t("Groups")}
      description={t("To change the members, edit the users.")}
      actions={mayEdit && <AddButton label={t("Create group")} dialog={<GroupDialog />} />}
      flush
    >
      <Loaded query={query}>
        {(groups) => (
          <DataTable
            label={t("Groups")}
            rows={groups}
            rowKey={({ groupid }) => groupid}
            actions={(group) => [
              { label: t("Edit"), hidden: !mayEdit, onClick: () => openDialog(<GroupDialog group={group} />) },
              { label: t("Delete"), hidden: !mayEdit, danger: true, onClick: () => remove(group) },
            ]}
            empty={
              <Empty icon={IconUsersGroup} title={t("No groups")}>
                {t("A group gives several users the same permissions.")}
              </Empty>
            }
            columns={[
              { title: t("Name"), render: ({ groupid }) => groupid },
              { title: t("Members"), render: ({ users }) => splitList(users).join(", ") },
              { title: t("Comment"), render: ({ comment }) => comment, wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

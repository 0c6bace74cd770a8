import { Group } from "@mantine/core";

import { api, splitList, useCan, useGet, useIsRoot, useSession } from "@/api";
import { t } from "@/i18n";
import { type Action, AddButton, confirm, DataTable, Empty, Loaded, openDialog, Panel, run, Status } from "@/ui";

import { type Factor, formatExpiry, isExpired, realmOf, type User, userPath, useUsers } from "./data";
import { EffectivePermissionsDialog } from "./EffectivePermissions";
import { FactorsDialog } from "./Factors";
import { PasswordDialog } from "./passwords";
import { UserDialog } from "./UserDialog";

export function Users() {
  const query = useUsers();
  const factors = useGet<{ userid: string; entries: Factor[] }[]>("/access/tfa", undefined, { poll: 30_000 }).data;
  const hasFactor = (user: User) =>
    factors?.some(({ userid, entries }) => userid === user.userid && entries.some(({ enable }) => enable));
  const can = useCan();
  const isRoot = useIsRoot();
  const { username } = useSession();

  const actions = (user: User): Action[] => {
    const { userid } = user;
    const mayModify =
      (isRoot || userid !== "root@pam") &&
      ["", ...splitList(user.groups).map((group) => `/${group}`)].some((group) =>
        can(`/access/groups${group}`, "User.Modify"),
      );
    const mayAllocate = mayModify && can(`/access/realm/${realmOf(userid)}`, "Realm.AllocateUser");
    return [
      { label: t("Edit"), hidden: !mayModify, onClick: () => openDialog(<UserDialog user={user} />) },
      {
        label: t("Change password"),
        hidden: realmOf(userid) !== "pve" || !(mayAllocate || userid === username),
        onClick: () => openDialog(<PasswordDialog userid={userid} />),
      },
      { label: t("Second factors"), onClick: () => openDialog(<FactorsDialog userid={userid} />) },
      {
        label: t("Unlock second factors"),
        hidden: !mayModify || !hasFactor(user),
        onClick: () => run(`${t("Unlock second factors")}: ${userid}`, api.put(`${userPath(userid)}/unlock-tfa`)),
      },
      {
        label: t("Effective permissions"),
        hidden: userid !== username && !can("/access", "Sys.Audit"),
        onClick: () => openDialog(<EffectivePermissionsDialog id={userid} />),
      },
      {
        label: t("Delete"),
        danger: true,
        hidden: !mayAllocate || userid === "root@pam",
        onClick: () =>
          confirm({
            title: t("Delete user {{name}}?", { name: userid }),
            message: `${t("The user's API tokens, second factors and permissions are deleted too.")} ${userid === username ? t("This is your own account: you are logged out.") : ""}`,
            submitLabel: t("Delete"),
            danger: true,
            onConfirm: () => api.delete(userPath(userid)),
          }),
      },
    ];
  };
  const status = (user: User) => (
    <Group gap={6}>
      {!user.enable && <Status tone="neutral">{t("Disabled")}</Status>}
      {user.enable === 1 &&
        (isExpired(user.expire) ? (
          <Status tone="warn">{t("Expired")}</Status>
        ) : (
          <Status tone="good">{t("Enabled")}</Status>
        ))}
      {hasFactor(user) && <Status tone="info">2FA</Status>}
    </Group>
  );
  const mayCreate = can.anywhere("User.Modify") && can.anywhere("Realm.AllocateUser");
  return (
    <Panel
      title={t("Users")}
      actions={mayCreate && <AddButton label={t("Create user")} dialog={<UserDialog />} />}
      flush
    >
      <Loaded query={query}>
        {(users) => (
          <DataTable
            label={t("Users")}
            rows={users}
            rowKey={({ userid }) => userid}
            actions={actions}
            empty={<Empty title={t("No users")} />}
            columns={[
              { title: t("User"), render: ({ userid }) => userid, sort: ({ userid }) => userid },
              { title: t("Name"), render: (user) => `${user.firstname ?? ""} ${user.lastname ?? ""}`, wide: true },
              { title: t("Status"), render: status },
              { title: t("Groups"), render: ({ groups }) => splitList(groups).join(", "), wide: true },
              { title: t("Expires"), render: ({ expire }) => formatExpiry(expire), wide: true },
              { title: t("Comment"), render: ({ comment }) => comment, wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

import { Checkbox, Group, MultiSelect, NativeSelect, PasswordInput, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, useCan, useGet, useIsRoot, useSession } from "@/api";
import { t } from "@/i18n";
import {
  type Action,
  AddButton,
  changedOnly,
  confirm,
  DataTable,
  Empty,
  FormDialog,
  Loaded,
  openDialog,
  Panel,
  required,
  run,
  Status,
} from "@/ui";

import {
  type Factor,
  formatExpiry,
  fromDateInput,
  isExpired,
  realmOf,
  splitList,
  toDateInput,
  useGroups,
  type User,
  useRealms,
  userPath,
  useUsers,
} from "./data";
import { EffectivePermissionsDialog } from "./EffectivePermissions";
import { FactorsDialog } from "./Factors";
import { PasswordDialog } from "./passwords";

function UserDialog({ user }: { user?: User }) {
  const can = useCan();
  const realms = useRealms().data?.filter(({ realm }) => can(`/access/realm/${realm}`, "Realm.AllocateUser")) ?? [];
  const groups = useGroups().data?.map(({ groupid }) => groupid) ?? [];
  const form = useForm({
    initialValues: {
      name: "",
      realm: "pve",
      password: "",
      firstname: user?.firstname ?? "",
      lastname: user?.lastname ?? "",
      email: user?.email ?? "",
      comment: user?.comment ?? "",
      groups: splitList(user?.groups),
      expire: toDateInput(user?.expire ?? 0),
      enable: user?.enable !== 0,
    },
    validate: { name: (name) => (user ? null : required(name)) },
  });
  const realm = (realms.find((one) => one.realm === form.values.realm) ?? realms[0])?.realm ?? "pve";
  return (
    <FormDialog
      title={user ? t("Edit user {{name}}", { name: user.userid }) : t("Create user")}
      size="lg"
      submitLabel={user ? t("Save") : t("Create")}
      form={form}
      fields={{ userid: "name" }}
      fieldFor={(error) => (error.kind === "exists" ? "name" : undefined)}
      onSubmit={({ name, realm: _realm, password, ...values }) => {
        const params = {
          ...values,
          groups: values.groups.join(","),
          expire: fromDateInput(values.expire, user?.expire),
        };
        if (user) return api.put(userPath(user.userid), changedOnly(form, params));
        const userid = name.trim().endsWith(`@${realm}`) ? name.trim() : `${name.trim()}@${realm}`;
        return api.post("/access/users", { ...params, userid, password: (realm === "pve" && password) || undefined });
      }}
    >
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        {!user && (
          <>
            <TextInput data-autofocus label={t("User name")} autoComplete="off" {...form.getInputProps("name")} />
            <NativeSelect
              label={t("Realm")}
              data={realms.map((one) => one.realm)}
              {...form.getInputProps("realm")}
              value={realm}
            />
          </>
        )}
        {!user && realm === "pve" && (
          <PasswordInput
            label={t("Password")}
            description={t("Without a password, the user can use only API tokens.")}
            autoComplete="new-password"
            {...form.getInputProps("password")}
          />
        )}
        <MultiSelect label={t("Groups")} data={groups} searchable {...form.getInputProps("groups")} />
        <TextInput label={t("First name")} {...form.getInputProps("firstname")} />
        <TextInput label={t("Last name")} {...form.getInputProps("lastname")} />
        <TextInput label={t("Email")} type="email" {...form.getInputProps("email")} />
        <TextInput label={t("Expires")} type="date" {...form.getInputProps("expire")} />
      </SimpleGrid>
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
      <Checkbox label={t("Enabled")} {...form.getInputProps("enable", { type: "checkbox" })} />
    </FormDialog>
  );
}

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

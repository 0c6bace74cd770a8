import { Checkbox, MultiSelect, NativeSelect, PasswordInput, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, splitList, useCan, useSession } from "@/api";
import { t } from "@/i18n";
import { changedOnly, FormDialog, Notice, required } from "@/ui";

import { fromDateInput, isExpired, toDateInput, useGroups, type User, useRealms, userPath } from "./data";

export function UserDialog({ user }: { user?: User }) {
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
  const { username } = useSession();
  const locksOut =
    user?.userid === username && (!form.values.enable || isExpired(fromDateInput(form.values.expire, user.expire)));
  return (
    <FormDialog
      title={user ? t("Edit user {{name}}", { name: user.userid }) : t("Create user")}
      size="lg"
      submitLabel={user ? t("Save") : t("Create")}
      danger={locksOut}
      typeName={locksOut ? username : undefined}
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
      {locksOut && (
        <Notice tone="warn">
          {t("This is your own account. You are logged out, and only another administrator can let you in again.")}
        </Notice>
      )}
    </FormDialog>
  );
}

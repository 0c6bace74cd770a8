import { Checkbox, MultiSelect, NativeSelect, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, useResources } from "@/api";
import { t } from "@/i18n";
import { FormDialog, required } from "@/ui";

import { useGroups, useUsers } from "./data";
import { useConnections } from "./networks";
import { LimitFields, limitParams, limitValues } from "./Quotas";

export function SetupDialog() {
  const { storages } = useResources();
  const users = useUsers().data ?? [];
  const groups = useGroups().data ?? [];
  const connections = useConnections();
  const form = useForm({
    initialValues: {
      poolid: "",
      users: [] as string[],
      each: false,
      storage: [] as string[],
      /** "new", the ACL path of a connection, or "" for none. */
      network: "new",
      newNetwork: "",
      ...limitValues(),
    },
    validate: {
      poolid: required,
      users: required,
      storage: required,
      newNetwork: (name, { network }) => (network === "new" ? required(name) : null),
    },
  });
  return (
    <FormDialog
      title={t("Set up self-service")}
      submitLabel={t("Set up")}
      form={form}
      fields={{ "new-network": "newNetwork", bridge: "network" }}
      onSubmit={(values) => {
        const existing = connections.find(({ aclPath }) => aclPath === values.network);
        return api.post("/sauh/pools/setup", {
          poolid: values.poolid.trim(),
          users: values.users.join(),
          each: values.each,
          storage: values.storage.join(),
          "new-network": values.network === "new" ? values.newNetwork.trim() : undefined,
          ...(existing && { [existing.kind]: existing.name }),
          ...limitParams(values),
        });
      }}
    >
      <Text size="sm">
        {t("The users get a pool in which they create and manage their own guests, within a quota.")}
      </Text>
      <TextInput data-autofocus label={t("Pool")} {...form.getInputProps("poolid")} />
      <MultiSelect
        label={t("Users and groups")}
        searchable
        limit={50}
        data={[...groups.map(({ groupid }) => `@${groupid}`), ...users.map(({ userid }) => userid)]}
        {...form.getInputProps("users")}
      />
      <Checkbox
        label={t("Give each user a separate pool with this quota")}
        {...form.getInputProps("each", { type: "checkbox" })}
      />
      <MultiSelect
        label={t("Storage")}
        data={[...new Set(storages.map(({ storage }) => storage))]}
        {...form.getInputProps("storage")}
      />
      <NativeSelect
        label={t("Network")}
        data={[
          { value: "new", label: t("New private network") },
          ...connections.map(({ name, aclPath }) => ({ value: aclPath, label: name })),
          { value: "", label: t("None") },
        ]}
        {...form.getInputProps("network")}
      />
      {form.values.network === "new" && (
        <TextInput
          label={t("Name of the new network")}
          description={form.values.each && t("Each pool gets its own network, with a number after this name.")}
          {...form.getInputProps("newNetwork")}
        />
      )}
      <LimitFields form={form} />
    </FormDialog>
  );
}

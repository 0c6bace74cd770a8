import { Button, Checkbox, Group, Menu, PasswordInput, SimpleGrid, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconPlus } from "@tabler/icons-react";

import { api, setOrDelete, useCan, useGet } from "@/api";
import type { Realm } from "@/api/wire";
import { t } from "@/i18n";
import { confirm, DataTable, Dialog, Empty, FormDialog, Loaded, openDialog, Panel, required, Status } from "@/ui";

import { isDirectory, type RealmOptions, realmPath, realmTypeName, useRealms } from "./data";
import { DirectoryDialog } from "./DirectoryDialog";
import { JobDialog, SyncDialog, SyncJobs } from "./Sync";

/** The API gives the pve realm Proxmox VE's default comment, which only clients need. */
const isBuiltInComment = (type: string, comment?: string) =>
  type === "pve" && comment === "Proxmox VE authentication server";

function RealmDialog({ stored }: { stored?: RealmOptions }) {
  const openId = !stored || stored.type === "openid";
  const texts = [
    "realm",
    "comment",
    ...(openId ? ["issuer-url", "client-id", "client-key", "username-claim", "scopes", "groups-claim"] : []),
  ];
  const flags = ["default", ...(openId ? ["autocreate", "groups-autocreate", "groups-overwrite"] : [])];
  const form = useForm<Record<string, string | boolean>>({
    initialValues: Object.fromEntries([
      ...texts.map((key) => [key, String(stored?.[key] ?? "")]),
      ...flags.map((key) => [key, stored?.[key] === 1]),
    ]),
    validate: { realm: required, ...(openId && { "issuer-url": required, "client-id": required }) },
  });
  const text = (key: string, label: string, placeholder?: string) => (
    <TextInput label={label} placeholder={placeholder} {...form.getInputProps(key)} />
  );
  const flag = (key: string, label: string) => (
    <Checkbox label={label} {...form.getInputProps(key, { type: "checkbox" })} />
  );
  return (
    <FormDialog
      title={stored ? t("Edit realm {{name}}", { name: String(stored.realm) }) : t("Add OpenID Connect realm")}
      size={openId ? "lg" : "md"}
      submitLabel={stored ? t("Save") : t("Add")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "realm" : undefined)}
      onSubmit={(values) => {
        const changed = Object.entries(values).filter(([key]) => form.isDirty(key));
        // An empty string and an unchecked box both mean that the option is not set.
        const params = Object.fromEntries(changed.map(([key, value]) => [key, value || ""]));
        return stored
          ? api.put(realmPath(String(stored.realm)), setOrDelete(params))
          : api.post("/access/domains", { ...setOrDelete(params, {}), type: "openid" });
      }}
    >
      {!stored && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("realm")} />}
      {text("comment", t("Comment"))}
      {openId && (
        <>
          {text("issuer-url", t("Issuer URL"), "https://login.example.com")}
          <SimpleGrid cols={{ base: 1, xs: 2 }}>
            {text("client-id", t("Client ID"))}
            <PasswordInput
              label={t("Client secret")}
              placeholder={stored && t("Unchanged")}
              autoComplete="off"
              {...form.getInputProps("client-key")}
            />
            {!stored && text("username-claim", t("User name claim"), "sub")}
            {text("scopes", t("Scopes"), "email profile")}
            {text("groups-claim", t("Groups claim"))}
          </SimpleGrid>
          <Text size="sm" c="dimmed">
            {t("At the provider, register the address of each node as a redirect URL, such as {{url}}.", {
              url: location.origin,
            })}
          </Text>
          {flag("autocreate", t("Create users at their first login"))}
          {flag("groups-autocreate", t("Create the groups that the claim names"))}
          {flag("groups-overwrite", t("Remove users from groups that the claim does not name"))}
        </>
      )}
      {flag("default", t("Preselect on the login page"))}
    </FormDialog>
  );
}

function EditDialog({ realm }: { realm: string }) {
  const query = useGet<RealmOptions>(realmPath(realm), undefined, { poll: false });
  // The form must not be initialized from data that an earlier dialog cached.
  if (query.data && (query.isFetchedAfterMount || !query.isFetching))
    return isDirectory(query.data.type) ? (
      <DirectoryDialog type={String(query.data.type)} stored={query.data} />
    ) : (
      <RealmDialog stored={query.data} />
    );
  return (
    query.error && (
      <Dialog title={t("Edit realm {{name}}", { name: realm })}>
        <Loaded query={query}>{() => null}</Loaded>
      </Dialog>
    )
  );
}

function AddMenu() {
  return (
    <Menu>
      <Menu.Target>
        <Button leftSection={<IconPlus size={16} aria-hidden />}>{t("Add realm")}</Button>
      </Menu.Target>
      <Menu.Dropdown>
        {["ad", "ldap", "openid"].map((type) => (
          <Menu.Item
            key={type}
            onClick={() => openDialog(isDirectory(type) ? <DirectoryDialog type={type} /> : <RealmDialog />)}
          >
            {realmTypeName(type)}
          </Menu.Item>
        ))}
      </Menu.Dropdown>
    </Menu>
  );
}

export function Realms() {
  const query = useRealms();
  const can = useCan();
  const mayEdit = can("/access/realm", "Realm.Allocate");
  const maySync = ({ realm, type }: Realm) =>
    isDirectory(type) && can(`/access/realm/${realm}`, "Realm.AllocateUser") && can("/access/groups", "User.Modify");
  const remove = ({ realm }: Realm) =>
    confirm({
      title: t("Delete realm {{name}}?", { name: realm }),
      message: t("Its users can no longer log in."),
      submitLabel: t("Delete"),
      danger: true,
      onConfirm: () => api.delete(realmPath(realm)),
    });
  return (
    <>
      <Panel title={t("Realms")} actions={mayEdit && <AddMenu />} flush>
        <Loaded query={query}>
          {(realms) => (
            <DataTable
              label={t("Realms")}
              rows={realms}
              rowKey={({ realm }) => realm}
              actions={(realm) => [
                { label: t("Edit"), hidden: !mayEdit, onClick: () => openDialog(<EditDialog realm={realm.realm} />) },
                {
                  label: t("Sync"),
                  hidden: !maySync(realm),
                  onClick: () => openDialog(<SyncDialog realm={realm.realm} />),
                },
                {
                  label: t("Schedule sync"),
                  hidden: !maySync(realm),
                  onClick: () => openDialog(<JobDialog realm={realm.realm} />),
                },
                {
                  label: t("Delete"),
                  hidden: !mayEdit || ["pam", "pve"].includes(realm.type),
                  danger: true,
                  onClick: () => remove(realm),
                },
              ]}
              empty={<Empty title={t("No realms")} />}
              columns={[
                {
                  title: t("Name"),
                  render: (realm) => (
                    <Group gap={8}>
                      {realm.realm}
                      {realm.default === 1 && <Status tone="info">{t("Default")}</Status>}
                    </Group>
                  ),
                },
                {
                  title: t("Type"),
                  render: ({ type }) => realmTypeName(type),
                },
                {
                  title: t("Comment"),
                  render: ({ type, comment }) => !isBuiltInComment(type, comment) && comment,
                  wide: true,
                },
              ]}
            />
          )}
        </Loaded>
      </Panel>
      <SyncJobs />
    </>
  );
}

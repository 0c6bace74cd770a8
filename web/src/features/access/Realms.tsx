import { Checkbox, Group, PasswordInput, SimpleGrid, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, setOrDelete, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import {
  AddButton,
  confirm,
  DataTable,
  Dialog,
  Empty,
  FormDialog,
  Loaded,
  openDialog,
  Panel,
  required,
  Status,
} from "@/ui";

import { type Realm, realmTypeName, useRealms } from "./data";

type Options = Record<string, string | number | undefined>;

const realmPath = (realm: string) => path`/access/domains/${realm}`;

/** The API gives the pve realm Proxmox VE's default comment, which only clients need. */
const isBuiltInComment = (type: string, comment?: string) =>
  type === "pve" && comment === "Proxmox VE authentication server";

function RealmDialog({ stored }: { stored?: Options }) {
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
        // An empty text and an unchecked box both mean that the option is not set.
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
  const query = useGet<Options>(realmPath(realm), undefined, { poll: false });
  // The form must not start from what an earlier dialog has left in the cache.
  if (query.data && (query.isFetchedAfterMount || !query.isFetching)) return <RealmDialog stored={query.data} />;
  return (
    query.error && (
      <Dialog title={t("Edit realm {{name}}", { name: realm })}>
        <Loaded query={query}>{() => null}</Loaded>
      </Dialog>
    )
  );
}

export function Realms() {
  const query = useRealms();
  const mayEdit = useCan()("/access/realm", "Realm.Allocate");
  const remove = ({ realm }: Realm) =>
    confirm({
      title: t("Delete realm {{name}}?", { name: realm }),
      message: t("Its users can no longer log in."),
      submitLabel: t("Delete"),
      danger: true,
      onConfirm: () => api.delete(realmPath(realm)),
    });
  return (
    <Panel title={t("Realms")} actions={mayEdit && <AddButton label={t("Add realm")} dialog={<RealmDialog />} />} flush>
      <Loaded query={query}>
        {(realms) => (
          <DataTable
            label={t("Realms")}
            rows={realms}
            rowKey={({ realm }) => realm}
            actions={(realm) => [
              { label: t("Edit"), hidden: !mayEdit, onClick: () => openDialog(<EditDialog realm={realm.realm} />) },
              {
                label: t("Delete"),
                hidden: !mayEdit || realm.type !== "openid",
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
  );
}

import { Checkbox, NativeSelect, PasswordInput, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, setOrDelete } from "@/api";
import { t } from "@/i18n";
import { Advanced, FormDialog, Notice, required } from "@/ui";

import { type RealmOptions, realmPath } from "./data";

const texts = [
  ..."realm comment server1 server2 port capath base_dn bind_dn password user_attr filter".split(" "),
  ..."group_dn group_filter group_classes group_name_attr".split(" "),
];

/** Adds or edits an LDAP or Active Directory realm. */
export function DirectoryDialog({ type, stored }: { type: string; stored?: RealmOptions }) {
  const ad = type === "ad";
  const form = useForm<Record<string, string | boolean>>({
    initialValues: {
      ...Object.fromEntries([...texts, ...(ad ? ["domain"] : [])].map((key) => [key, String(stored?.[key] ?? "")])),
      ...(!stored && !ad && { user_attr: "uid" }),
      mode: String(stored?.mode ?? (!stored || stored.secure === 1 ? "ldaps" : "ldap+starttls")),
      verify: stored?.verify !== 0,
      "case-sensitive": stored ? stored["case-sensitive"] !== 0 : !ad,
      default: stored?.default === 1,
      "check-connection": true,
    },
    validate: {
      realm: required,
      server1: required,
      ...(ad ? { domain: required } : { base_dn: required, user_attr: required }),
    },
  });
  const text = (key: string, label: string, placeholder?: string) => (
    <TextInput label={label} placeholder={placeholder} {...form.getInputProps(key)} />
  );
  const flag = (key: string, label: string) => (
    <Checkbox label={label} {...form.getInputProps(key, { type: "checkbox" })} />
  );
  const encrypted = form.values.mode !== "ldap";
  const added = ad ? t("Add Active Directory realm") : t("Add LDAP realm");
  return (
    <FormDialog
      title={stored ? t("Edit realm {{name}}", { name: String(stored.realm) }) : added}
      size="lg"
      submitLabel={stored ? t("Save") : t("Add")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" ? "realm" : undefined)}
      onSubmit={(values) => {
        if (!stored) return api.post("/access/domains", { ...setOrDelete(values, {}), type });
        const changed = Object.entries(values).filter(([key]) => form.isDirty(key) || key === "check-connection");
        return api.put(realmPath(String(stored.realm)), setOrDelete(Object.fromEntries(changed)));
      }}
    >
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        {!stored && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("realm")} />}
        {text("comment", t("Comment"))}
        {text("server1", t("Server"), ad ? "dc1.example.com" : "ldap.example.com")}
        <NativeSelect
          label={t("Encryption")}
          data={[
            { value: "ldaps", label: "LDAPS" },
            { value: "ldap+starttls", label: "StartTLS" },
            { value: "ldap", label: t("None") },
          ]}
          {...form.getInputProps("mode")}
        />
        {ad ? text("domain", t("Domain"), "example.com") : text("base_dn", t("Base DN"), "dc=example,dc=com")}
        {!ad && text("user_attr", t("User name attribute"))}
        {text("bind_dn", t("Bind user"), ad ? "sauh@example.com" : "cn=sauh,dc=example,dc=com")}
        <PasswordInput
          label={t("Bind password")}
          placeholder={stored && t("Unchanged")}
          autoComplete="off"
          {...form.getInputProps("password")}
        />
      </SimpleGrid>
      {encrypted && flag("verify", t("Verify the server's certificate"))}
      {!(encrypted && form.values.verify) && (
        <Notice tone="warn">{t("Others on the network can obtain the users' passwords.")}</Notice>
      )}
      <Advanced>
        <SimpleGrid cols={{ base: 1, xs: 2 }}>
          {text("server2", t("Fallback server"))}
          {text("port", t("Port"), form.values.mode === "ldaps" ? "636" : "389")}
          {text("capath", t("CA file on the nodes"), "/etc/ssl/certs")}
          {ad && text("base_dn", t("Base DN"))}
          {text("filter", t("User filter"), "(ou=it)")}
          {text("group_dn", t("Base DN of groups"))}
          {text("group_filter", t("Group filter"), "(cn=cloud-*)")}
          {text("group_classes", t("Group classes"), "groupOfNames, group")}
          {text("group_name_attr", t("Group name attribute"), "cn")}
        </SimpleGrid>
        {flag("case-sensitive", t("User names are case-sensitive"))}
        {flag("check-connection", t("Test the connection before saving"))}
      </Advanced>
      {flag("default", t("Preselect on the login page"))}
    </FormDialog>
  );
}

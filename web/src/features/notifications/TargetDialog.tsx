import {
  Button,
  Checkbox,
  CloseButton,
  Group,
  Input,
  NativeSelect,
  PasswordInput,
  SimpleGrid,
  Stack,
  Textarea,
  TextInput,
} from "@mantine/core";
import { useForm, type UseFormReturnType } from "@mantine/form";

import { api, invalid, type Params } from "@/api";
import { t } from "@/i18n";
import { FormDialog, required } from "@/ui";

import {
  decodePair,
  encodePair,
  type Entry,
  entryPath,
  fromBase64,
  listOf,
  split,
  targetsPath,
  targetTypes,
  textOf,
  toBase64,
  writeParams,
} from "./data";

const defaultBody = `{
  "title": {{ json title }},
  "message": {{ json message }},
  "severity": {{ json severity }},
  "timestamp": {{ timestamp }},
  "fields": {{ json fields }}
}`;

function initialValues(type: string, stored?: Entry) {
  const text = (key: string) => textOf(stored, key);
  const headers = listOf(stored, "header").map(decodePair);
  return {
    type,
    name: text("name"),
    comment: text("comment"),
    enabled: stored?.disable !== 1,
    url: text("url"),
    method: text("method") || "post",
    header: stored
      ? headers.map(({ name, value }) => `${name}: ${value}`).join("\n")
      : "Content-Type: application/json",
    body: stored ? fromBase64(text("body")) : defaultBody,
    secrets: listOf(stored, "secret").map(decodePair),
    server: text("server"),
    port: text("port"),
    mode: text("mode") || "tls",
    username: text("username"),
    password: "",
    token: "",
    "from-address": text("from-address"),
    author: text("author"),
    mailto: listOf(stored, "mailto").join(", "),
    "mailto-user": listOf(stored, "mailto-user").join(", "),
  };
}

type Values = ReturnType<typeof initialValues>;

interface FieldsProps {
  form: UseFormReturnType<Values>;
  /** The placeholder of a secret's field. */
  unchanged?: string;
}

function encodeHeader(line: string): string {
  const colon = line.indexOf(":");
  if (colon < 1) throw invalid({ header: t("Write one header per line, as Name: value.") });
  return encodePair(line.slice(0, colon).trim(), line.slice(colon + 1).trim());
}

function settingsOf(values: Values): Params {
  const { server, port, mode, username, author } = values;
  if (values.type === "gotify") return { server, token: values.token || undefined };
  if (values.type === "webhook")
    return {
      url: values.url,
      method: values.method,
      header: split(values.header, "\n").map(encodeHeader),
      body: toBase64(values.body),
      secret: values.secrets.map(({ name, value }) => encodePair(name.trim(), value || undefined)),
    };
  const mail = {
    author,
    "from-address": values["from-address"],
    mailto: split(values.mailto, /[\s,]/),
    "mailto-user": split(values["mailto-user"], /[\s,]/),
  };
  if (values.type === "sendmail") return mail;
  return { ...mail, server, port, mode, username, password: username ? values.password || undefined : "" };
}

const code = { input: { fontFamily: "var(--mantine-font-family-monospace)" } };

function WebhookFields({ form, unchanged }: FieldsProps) {
  return (
    <>
      <Group align="flex-start" wrap="nowrap">
        <NativeSelect
          label={t("Method")}
          data={["post", "put", "get"].map((value) => ({ value, label: value.toUpperCase() }))}
          {...form.getInputProps("method")}
        />
        <TextInput flex={1} label="URL" placeholder="https://chat.example.com/hook" {...form.getInputProps("url")} />
      </Group>
      <Textarea label={t("Headers")} rows={2} styles={code} {...form.getInputProps("header")} />
      <Textarea
        label={t("Body")}
        description={t("The URL, headers and body can contain placeholders such as {{examples}}.", {
          examples: "{{ title }}, {{ message }}, {{ fields.type }}, {{ secrets.NAME }}",
        })}
        rows={7}
        resize="vertical"
        styles={code}
        {...form.getInputProps("body")}
      />
      <Input.Wrapper label={t("Secrets")} labelElement="div" description={t("A secret's value cannot be read back.")}>
        <Stack gap={8} mt={6} align="stretch">
          {form.values.secrets.map((_, index) => (
            <Group key={index} gap={8} wrap="nowrap">
              <TextInput
                flex={1}
                aria-label={t("Name of secret {{number}}", { number: index + 1 })}
                placeholder={t("Name")}
                {...form.getInputProps(`secrets.${index}.name`)}
              />
              <PasswordInput
                flex={2}
                aria-label={t("Value of secret {{number}}", { number: index + 1 })}
                placeholder={unchanged}
                autoComplete="new-password"
                {...form.getInputProps(`secrets.${index}.value`)}
              />
              <CloseButton
                aria-label={t("Remove secret {{number}}", { number: index + 1 })}
                onClick={() => form.removeListItem("secrets", index)}
              />
            </Group>
          ))}
          <div>
            <Button variant="default" size="xs" onClick={() => form.insertListItem("secrets", { name: "", value: "" })}>
              {t("Add secret")}
            </Button>
          </div>
        </Stack>
      </Input.Wrapper>
    </>
  );
}

const textInputs = (form: FieldsProps["form"]) => (key: keyof Values, label: string, placeholder?: string) => (
  <TextInput label={label} placeholder={placeholder} autoComplete="off" {...form.getInputProps(key)} />
);

function AddressFields({ form }: FieldsProps) {
  const text = textInputs(form);
  return (
    <>
      {text("from-address", t("Sender address"), "sauh@example.com")}
      {text("author", t("Sender name"), "Sauh")}
      {text("mailto", t("Recipient addresses"), "ops@example.com, oncall@example.com")}
      {text("mailto-user", t("Recipient users"), "root@pam")}
    </>
  );
}

function SendmailFields({ form }: FieldsProps) {
  return (
    <SimpleGrid cols={{ base: 1, xs: 2 }}>
      <AddressFields form={form} />
    </SimpleGrid>
  );
}

function SmtpFields({ form, unchanged }: FieldsProps) {
  const text = textInputs(form);
  return (
    <SimpleGrid cols={{ base: 1, xs: 2 }}>
      {text("server", t("Server"), "smtp.example.com")}
      <Group grow align="flex-start" wrap="nowrap">
        <NativeSelect
          label={t("Encryption")}
          data={[
            { value: "tls", label: "TLS" },
            { value: "starttls", label: "STARTTLS" },
            { value: "insecure", label: t("None") },
          ]}
          {...form.getInputProps("mode")}
        />
        {text("port", t("Port"), { tls: "465", starttls: "587", insecure: "25" }[form.values.mode])}
      </Group>
      {text("username", t("User name"))}
      <PasswordInput
        label={t("Password")}
        placeholder={unchanged}
        autoComplete="new-password"
        disabled={!form.values.username}
        {...form.getInputProps("password")}
      />
      <AddressFields form={form} />
    </SimpleGrid>
  );
}

function GotifyFields({ form, unchanged }: FieldsProps) {
  return (
    <>
      <TextInput label={t("Server")} placeholder="https://gotify.example.com" {...form.getInputProps("server")} />
      <PasswordInput
        label={t("Application token")}
        placeholder={unchanged}
        autoComplete="new-password"
        {...form.getInputProps("token")}
      />
    </>
  );
}

export function TargetDialog({ type = "webhook", stored }: { type?: string; stored?: Entry }) {
  const requiredFor =
    (...types: string[]) =>
    (value: string, values: Values) =>
      types.includes(values.type) ? required(value) : null;
  const form = useForm<Values>({
    initialValues: initialValues(type, stored),
    validate: {
      name: required,
      url: requiredFor("webhook"),
      server: requiredFor("smtp", "gotify"),
      "from-address": requiredFor("smtp"),
      token: stored ? undefined : requiredFor("gotify"),
    },
  });
  const Fields =
    { smtp: SmtpFields, sendmail: SendmailFields, gotify: GotifyFields }[form.values.type] ?? WebhookFields;
  return (
    <FormDialog
      title={stored ? t("Edit target {{name}}", { name: stored.name }) : t("Add target")}
      size="lg"
      submitLabel={stored ? t("Save") : t("Add")}
      form={form}
      onSubmit={(values) => {
        const settings = { ...settingsOf(values), comment: values.comment, disable: !values.enabled };
        const [base, params] = [targetsPath(values.type), writeParams(values.name, settings, stored)];
        return stored ? api.put(entryPath(base, stored.name), params) : api.post(base, params);
      }}
    >
      {!stored && (
        <SimpleGrid cols={{ base: 1, xs: 2 }}>
          <TextInput data-autofocus label={t("Name")} {...form.getInputProps("name")} />
          <NativeSelect
            label={t("Type")}
            data={Object.entries(targetTypes()).map(([value, label]) => ({ value, label }))}
            {...form.getInputProps("type")}
          />
        </SimpleGrid>
      )}
      <Fields form={form} unchanged={stored && t("Unchanged")} />
      <TextInput label={t("Comment")} {...form.getInputProps("comment")} />
      <Checkbox label={t("Enabled")} {...form.getInputProps("enabled", { type: "checkbox" })} />
    </FormDialog>
  );
}

import { Checkbox, NativeSelect, PasswordInput, SimpleGrid, Textarea, TextInput } from "@mantine/core";

import { t } from "@/i18n";
import { choices, Disclosure, Notice, NumberInput } from "@/ui";

import type { StorageForm, Values } from "./storageForm";
import { backendNames } from "./storages";

interface Props {
  form: StorageForm;
  editing: boolean;
}

const twoColumns = { base: 1, xs: 2 };

/** The API never returns a secret, so an empty field keeps the stored one. */
const secret = ({ form, editing }: Props, field: keyof Values) => ({
  autoComplete: "new-password",
  placeholder: editing ? t("Unchanged") : undefined,
  ...form.getInputProps(field),
});

function Directory({ form, editing }: Props) {
  return (
    <>
      <TextInput label={t("Path")} disabled={editing} {...form.getInputProps("path")} />
      <Checkbox
        label={t("Shared")}
        description={t("All nodes see the same files. Otherwise each node has a repository of its own.")}
        {...form.getInputProps("shared", { type: "checkbox" })}
      />
    </>
  );
}

function S3(props: Props) {
  const { form, editing } = props;
  return (
    <>
      <SimpleGrid cols={twoColumns}>
        <TextInput label={t("Endpoint")} placeholder="s3.example.com" {...form.getInputProps("endpoint")} />
        <TextInput label={t("Region")} placeholder={t("Optional")} {...form.getInputProps("region")} />
        <TextInput label={t("Bucket")} disabled={editing} {...form.getInputProps("bucket")} />
        <TextInput
          label={t("Prefix")}
          placeholder={t("Optional")}
          disabled={editing}
          {...form.getInputProps("prefix")}
        />
        <TextInput label={t("Access key")} autoComplete="off" {...form.getInputProps("access-key")} />
        <PasswordInput label={t("Secret key")} {...secret(props, "secret-key")} />
      </SimpleGrid>
      <Checkbox label={t("Use TLS")} {...form.getInputProps("tls", { type: "checkbox" })} />
      {form.values.tls && (
        <Disclosure label={t("Private certificate authority")}>
          <Textarea label={t("CA certificate (PEM)")} rows={3} spellCheck={false} {...form.getInputProps("ca-cert")} />
        </Disclosure>
      )}
    </>
  );
}

function Sftp(props: Props) {
  const { form, editing } = props;
  return (
    <>
      <SimpleGrid cols={twoColumns}>
        <TextInput label={t("Server")} {...form.getInputProps("server")} />
        <NumberInput label={t("Port")} placeholder="22" {...form.getInputProps("port")} />
        <TextInput label={t("User name")} autoComplete="off" {...form.getInputProps("sshUser")} />
        <TextInput label={t("Path")} disabled={editing} {...form.getInputProps("path")} />
      </SimpleGrid>
      <TextInput
        label={t("Host key")}
        description={t(
          "The server's public key or its SHA256 fingerprint. Leave it empty to see the one that the server presents.",
        )}
        placeholder="ssh-ed25519 AAAA…"
        spellCheck={false}
        {...form.getInputProps("host-key")}
      />
      <PasswordInput label={t("SSH password")} {...secret(props, "ssh-password")} />
      <Textarea
        label={t("SSH private key")}
        description={t("Enter a password or a key without a passphrase.")}
        rows={2}
        spellCheck={false}
        {...secret(props, "ssh-key")}
      />
    </>
  );
}

const byBackend: Record<string, typeof S3> = { dir: Directory, s3: S3, sftp: Sftp };

export function Kopia(props: Props) {
  const { form, editing } = props;
  const Fields = byBackend[form.values.backend];
  return (
    <>
      <NativeSelect
        label={t("Backend")}
        data={choices(backendNames())}
        disabled={editing}
        {...form.getInputProps("backend")}
      />
      {Fields && <Fields {...props} />}
      {!editing && (
        <Notice tone="warn" title={t("Keep the password outside the cluster")}>
          {t(
            "It encrypts the backups and cannot be recovered. To restore on a new cluster, add the same location there with the same password.",
          )}
        </Notice>
      )}
      <SimpleGrid cols={editing ? 1 : twoColumns}>
        <PasswordInput
          label={t("Repository password")}
          description={editing && t("This must be the repository's current password. It does not set a new one.")}
          {...secret(props, "password")}
        />
        {!editing && <PasswordInput label={t("Repeat the password")} {...secret(props, "passwordAgain")} />}
      </SimpleGrid>
      {editing && (
        <Disclosure label={t("Change the repository's password")}>
          <Notice tone="warn" title={t("Keep the password outside the cluster")}>
            {t("The new password applies to all backups, including the existing ones, and cannot be recovered.")}
          </Notice>
          <SimpleGrid cols={twoColumns}>
            <PasswordInput label={t("New password")} {...secret(props, "new-password")} />
            <PasswordInput label={t("Repeat the password")} {...secret(props, "passwordAgain")} />
          </SimpleGrid>
        </Disclosure>
      )}
    </>
  );
}

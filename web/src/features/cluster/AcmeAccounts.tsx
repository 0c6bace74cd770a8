import { Anchor, Checkbox, PasswordInput, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useDebouncedValue } from "@mantine/hooks";

import { api, path, setOrDelete, useGet, useIsRoot, waitTask } from "@/api";
import type { ACMEAccount } from "@/api/wire";
import { t } from "@/i18n";
import { AddButton, Advanced, confirm, DataTable, Empty, ErrorNotice, FormDialog, Loaded, Panel, required } from "@/ui";

import { accountsPath, useAccounts } from "./acme";

const letsEncrypt = "https://acme-v02.api.letsencrypt.org/directory";
const accountPath = (name: string) => path`/cluster/acme/account/${name}`;

function AccountDialog() {
  const form = useForm({
    initialValues: {
      name: "default",
      contact: "",
      directory: letsEncrypt,
      accepted: "",
      "eab-kid": "",
      "eab-hmac-key": "",
    },
    validate: { name: required, contact: required, directory: required },
  });
  const [directory] = useDebouncedValue(form.values.directory.trim(), 600);
  // The node contacts a certificate authority only once the user has begun to register.
  const enabled = form.values.contact.includes("@");
  const query = useGet<string | null>("/cluster/acme/tos", { directory }, { poll: false, live: false, enabled });
  const terms = query.data ?? "";
  return (
    <FormDialog
      title={t("Add ACME account")}
      submitLabel={t("Register")}
      form={form}
      disabled={!query.isSuccess || form.values.accepted !== terms}
      fieldFor={(error) => (error.kind === "exists" ? "name" : undefined)}
      onSubmit={({ accepted, ...values }) =>
        waitTask(api.post(accountsPath, setOrDelete({ ...values, directory, tos_url: accepted }, {})))
      }
    >
      <TextInput label={t("Name")} {...form.getInputProps("name")} />
      <TextInput
        label={t("ACME directory")}
        description={t("The default is that of Let's Encrypt.")}
        {...form.getInputProps("directory")}
      />
      <TextInput data-autofocus label={t("Email")} {...form.getInputProps("contact")} />
      {query.error && <ErrorNotice error={query.error} />}
      {terms && (
        <Checkbox
          label={t("I accept the terms of service")}
          description={
            terms.startsWith("https://") ? (
              <Anchor href={terms} target="_blank" rel="noreferrer" size="xs" style={{ overflowWrap: "anywhere" }}>
                {terms}
              </Anchor>
            ) : (
              terms
            )
          }
          checked={form.values.accepted === terms}
          onChange={(event) => form.setFieldValue("accepted", event.currentTarget.checked ? terms : "")}
        />
      )}
      <Advanced>
        <TextInput label={t("External account key ID")} {...form.getInputProps("eab-kid")} />
        <PasswordInput label={t("External account key")} autoComplete="off" {...form.getInputProps("eab-hmac-key")} />
      </Advanced>
    </FormDialog>
  );
}

/** Only root may read an account. */
function Detail({ name, show }: { name: string; show: (account: ACMEAccount) => string | undefined }) {
  const { data } = useGet<ACMEAccount>(accountPath(name), undefined, { poll: false, enabled: useIsRoot() });
  return data && show(data);
}

export function AcmeAccounts() {
  const query = useAccounts();
  const root = useIsRoot();
  const remove = (name: string) =>
    confirm({
      title: t("Deactivate ACME account {{name}}?", { name }),
      message: t("Its certificates stay valid, but are no longer renewed."),
      submitLabel: t("Deactivate"),
      danger: true,
      onConfirm: () => waitTask(api.delete(accountPath(name))),
    });
  return (
    <Panel
      title={t("ACME accounts")}
      actions={root && <AddButton label={t("Add account")} dialog={<AccountDialog />} />}
      flush
    >
      <Loaded query={query}>
        {(accounts) => (
          <DataTable
            label={t("ACME accounts")}
            rows={accounts}
            rowKey={({ name }) => name}
            actions={({ name }) => [
              { label: t("Deactivate"), hidden: !root, danger: true, onClick: () => remove(name) },
            ]}
            empty={<Empty title={t("No ACME accounts")}>{t("Only root@pam can add one.")}</Empty>}
            columns={[
              { title: t("Name"), render: ({ name }) => name },
              {
                title: t("Email"),
                render: ({ name }) => (
                  <Detail name={name} show={({ account }) => account.contact?.join(", ").replaceAll("mailto:", "")} />
                ),
              },
              {
                title: t("ACME directory"),
                render: ({ name }) => <Detail name={name} show={({ directory }) => directory} />,
                wide: true,
              },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

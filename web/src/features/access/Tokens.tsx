import { Checkbox, NativeSelect, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconKey } from "@tabler/icons-react";

import { api, path, useCan, useIsRoot, useSession } from "@/api";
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
  Status,
} from "@/ui";

import { formatExpiry, fromDateInput, isExpired, toDateInput, type Token, userPath, useUsers } from "./data";
import { EffectivePermissionsDialog } from "./EffectivePermissions";
import { SecretDialog } from "./SecretDialog";

type OwnedToken = Token & { userid: string };

interface IssuedToken {
  "full-tokenid": string;
  value: string;
}

const fullId = (token: OwnedToken) => `${token.userid}!${token.tokenid}`;
const tokenPath = (userid: string, tokenid: string) => userPath(userid) + path`/token/${tokenid}`;

function showSecret({ "full-tokenid": id, value }: IssuedToken): void {
  const values: [string, string][] = [
    [t("Token ID"), id],
    [t("Secret"), value],
    [t("HTTP header"), `Authorization: PVEAPIToken=${id}=${value}`],
  ];
  openDialog(<SecretDialog title={t("Token secret")} values={values} />);
}

function TokenDialog({ token, owners }: { token?: OwnedToken; owners: string[] }) {
  const { username } = useSession();
  const form = useForm({
    initialValues: {
      userid: token?.userid ?? username,
      tokenid: token?.tokenid ?? "",
      comment: token?.comment ?? "",
      expire: toDateInput(token?.expire ?? 0),
      privsep: token?.privsep !== 0,
    },
    validate: { tokenid: required },
  });
  return (
    <FormDialog
      title={token ? t("Edit token {{name}}", { name: fullId(token) }) : t("Create token")}
      submitLabel={token ? t("Save") : t("Create")}
      form={form}
      fieldFor={(error) => (error.kind === "exists" || error.kind === "invalid" ? "tokenid" : undefined)}
      onSubmit={async ({ userid, tokenid, ...values }) => {
        const params = { ...values, expire: fromDateInput(values.expire, token?.expire) };
        if (token) await api.put(tokenPath(userid, tokenid), changedOnly(form, params));
        else showSecret(await api.post<IssuedToken>(tokenPath(userid, tokenid.trim()), params));
      }}
    >
      {!token && <TextInput data-autofocus label={t("Name")} {...form.getInputProps("tokenid")} />}
      {!token && owners.length > 1 && (
        <NativeSelect label={t("User")} data={owners} {...form.getInputProps("userid")} />
      )}
      <TextInput data-autofocus label={t("Comment")} {...form.getInputProps("comment")} />
      <TextInput label={t("Expires")} type="date" {...form.getInputProps("expire")} />
      <Checkbox
        label={t("Separate privileges")}
        description={t("The token has only the permissions that you give it, and never more than its user.")}
        {...form.getInputProps("privsep", { type: "checkbox" })}
      />
    </FormDialog>
  );
}

/** The API tokens of one user, or of all users. */
export function Tokens({ userid }: { userid?: string }) {
  const query = useUsers();
  const can = useCan();
  const isRoot = useIsRoot();
  const { username } = useSession();
  const users = query.data?.filter((user) => userid === undefined || user.userid === userid) ?? [];
  const owners = users
    .map((user) => user.userid)
    .filter((id) => id === username || (can.anywhere("User.Modify") && (isRoot || id !== "root@pam")));

  const actions = (token: OwnedToken): Action[] => {
    const name = fullId(token);
    const at = tokenPath(token.userid, token.tokenid);
    const hidden = !owners.includes(token.userid);
    const confirmAction = (label: string, title: string, onConfirm: () => Promise<unknown>) => ({
      label,
      hidden,
      danger: true,
      onClick: () =>
        confirm({
          title,
          message: t("Programs that use its current secret lose access."),
          submitLabel: label,
          danger: true,
          onConfirm,
        }),
    });
    return [
      { label: t("Edit"), hidden, onClick: () => openDialog(<TokenDialog token={token} owners={owners} />) },
      {
        label: t("Effective permissions"),
        hidden: token.userid !== username && !can("/access", "Sys.Audit"),
        onClick: () => openDialog(<EffectivePermissionsDialog id={name} />),
      },
      confirmAction(t("Regenerate secret"), t("Regenerate the secret of {{name}}?", { name }), () =>
        api.put<IssuedToken>(at, { regenerate: true }).then(showSecret),
      ),
      confirmAction(t("Delete"), t("Delete token {{name}}?", { name }), () => api.delete(at)),
    ];
  };
  return (
    <Panel
      title={t("API tokens")}
      actions={
        query.data && (
          <AddButton
            secondary={userid !== undefined}
            label={t("Create token")}
            dialog={<TokenDialog owners={owners} />}
          />
        )
      }
      flush
    >
      <Loaded query={query}>
        {() => (
          <DataTable
            label={t("API tokens")}
            rows={users.flatMap((user) => user.tokens.map((token) => ({ ...token, userid: user.userid })))}
            rowKey={fullId}
            actions={actions}
            empty={
              <Empty icon={IconKey} title={t("No API tokens")}>
                {t("A token lets a program use the API without a password.")}
              </Empty>
            }
            columns={[
              { title: t("Token ID"), render: fullId, sort: fullId },
              {
                title: t("Privileges"),
                render: ({ privsep }) => (privsep ? t("Separate") : t("Same as the user")),
                wide: true,
              },
              {
                title: t("Expires"),
                render: ({ expire }) =>
                  isExpired(expire) ? <Status tone="warn">{t("Expired")}</Status> : formatExpiry(expire),
              },
              { title: t("Comment"), render: ({ comment }) => comment, wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

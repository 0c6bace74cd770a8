import { PasswordInput, type PasswordInputProps, Text } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, type ApiError, reloadSession, useIsRoot, useSession } from "@/api";
import { t } from "@/i18n";
import { FormDialog, notify, required } from "@/ui";

/** Everyone except root@pam confirms a change to a login with their own password. */
export function OwnPassword(props: PasswordInputProps) {
  return useIsRoot() ? null : (
    <PasswordInput label={t("Your current password")} autoComplete="current-password" {...props} />
  );
}

export const isOwnPasswordError = (error: ApiError) => /current password|failed login/.test(error.message);

export function PasswordDialog({ userid }: { userid: string }) {
  const own = useSession().username === userid;
  const form = useForm({
    initialValues: { password: "", again: "", "confirmation-password": "" },
    validate: {
      password: required,
      again: (again, values) => (again === values.password ? null : t("The passwords do not match.")),
    },
  });
  return (
    <FormDialog
      title={t("Change the password of {{name}}", { name: userid })}
      submitLabel={t("Change password")}
      form={form}
      fieldFor={(error) => (isOwnPasswordError(error) ? "confirmation-password" : undefined)}
      onSubmit={async (values) => {
        const confirmation = values["confirmation-password"] || undefined;
        await api.put("/access/password", { userid, password: values.password, "confirmation-password": confirmation });
        notify(t("Password changed"));
        await reloadSession();
      }}
    >
      <Text size="sm">
        {own ? t("You then log in again with the new password.") : t("The user's current sessions end.")}
      </Text>
      <PasswordInput
        data-autofocus
        label={t("New password")}
        autoComplete="new-password"
        {...form.getInputProps("password")}
      />
      <PasswordInput
        label={t("Repeat the new password")}
        autoComplete="new-password"
        {...form.getInputProps("again")}
      />
      <OwnPassword {...form.getInputProps("confirmation-password")} />
    </FormDialog>
  );
}

import { Checkbox, NativeSelect, PasswordInput, Textarea, TextInput } from "@mantine/core";
import type { ReactNode } from "react";

import { t } from "@/i18n";
import { type Choice, NumberInput, withCurrent } from "@/ui";

import { type Config, isOn, read, write } from "./config";

export interface ControlProps {
  label: string;
  description?: string;
  error?: ReactNode;
  value: string;
  onChange: (value: string) => void;
  "data-path": string;
  "data-autofocus"?: boolean;
}

/** One input of an editor. */
export interface Field {
  /** The setting that it edits, such as "cores" or "net0:tag", unless `read` and `write` override that. */
  id: string;
  label: string;
  description?: string;
  placeholder?: string;
  /** The default is a line of text, or a list if there are options. */
  type?: "integer" | "decimal" | "check" | "password" | "lines";
  options?: Choice[];
  render?: (props: ControlProps) => ReactNode;
  /** What is shown while the setting is missing. */
  fallback?: string;
  required?: boolean;
  validate?: (value: string) => string | undefined;
  /** The value is not a setting; the editor's finish or submit uses it. */
  virtual?: boolean;
  read?: (config: Config) => string;
  write?: (config: Config, value: string) => void;
  half?: boolean;
  advanced?: boolean;
  hidden?: boolean;
}

export function readField(field: Field, config: Config): string {
  const value = (field.virtual ? "" : (field.read?.(config) ?? read(config, field.id))) || (field.fallback ?? "");
  return field.type === "check" ? String(Number(isOn(value))) : value;
}

export function writeField(field: Field, config: Config, value: string): void {
  if (field.virtual) return;
  if (field.write) return field.write(config, value);
  const isDefault = field.type === "check" && value === (field.fallback ?? "0");
  write(config, field.id, isDefault ? "" : value.trim());
}

export function checkField(field: Field, value: string): string | undefined {
  if (value.trim() === "") return field.required ? t("This field is required.") : undefined;
  // A comma would start another property.
  if (field.id.includes(":") && value.includes(",")) return t("The value cannot contain a comma.");
  return field.validate?.(value);
}

export function Control({ field, ...props }: ControlProps & { field: Field }) {
  if (field.render) return field.render(props);
  const { value, onChange, ...common } = props;
  const text = {
    ...common,
    value,
    placeholder: field.placeholder,
    onChange: (event: { currentTarget: { value: string } }) => onChange(event.currentTarget.value),
  };
  if (field.options) return <NativeSelect {...text} data={withCurrent(field.options, value)} />;
  switch (field.type) {
    case "check":
      return (
        <Checkbox
          {...common}
          checked={value === "1"}
          onChange={(event) => onChange(event.target.checked ? "1" : "0")}
        />
      );
    case "integer":
    case "decimal":
      return (
        <NumberInput
          {...text}
          allowDecimal={field.type === "decimal"}
          onChange={(number) => onChange(String(number))}
        />
      );
    case "password":
      return <PasswordInput {...text} autoComplete="new-password" />;
    case "lines":
      return <Textarea {...text} rows={6} spellCheck={false} />;
    default:
      return <TextInput {...text} autoComplete="off" spellCheck={false} />;
  }
}

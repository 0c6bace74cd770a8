import { TextInput, type TextInputProps } from "@mantine/core";
import { useState } from "react";

import { t } from "@/i18n";

export interface NumberInputProps extends Omit<TextInputProps, "value" | "onChange"> {
  value?: number | string;
  /** Receives a number, or "" for an empty field. It is not called while the text is not a number. */
  onChange?: (value: number | "") => void;
  allowDecimal?: boolean;
}

/**
 * A field for a number that is not negative. It keeps whatever is typed, because dropping characters would turn "1.5"
 * into 15. Text that is not such a number is marked, and useSubmit does not submit the form.
 */
export function NumberInput({ value = "", onChange, allowDecimal, error, ...props }: NumberInputProps) {
  // The text applies as long as the form holds the value that it had after the last keystroke.
  const [typed, setTyped] = useState<{ text: string; value: string }>();
  const text = typed?.value === String(value) ? typed.text : String(value);
  const pattern = allowDecimal ? /^(\d{1,15}\.?\d*|\.\d+)?$/ : /^\d{0,15}$/;
  const malformed = typed?.text === text && !pattern.test(text.trim());
  const hint = allowDecimal ? t("Enter a number, such as 2 or 0.5.") : t("Enter a whole number, using only digits.");
  return (
    <TextInput
      inputMode={allowDecimal ? "decimal" : "numeric"}
      autoComplete="off"
      {...props}
      value={text}
      error={malformed ? hint : error}
      data-malformed={malformed || undefined}
      onChange={({ currentTarget: { value: next } }) => {
        if (!pattern.test(next.trim())) return setTyped({ text: next, value: String(value) });
        const number = next.trim() === "" ? "" : Number(next);
        setTyped({ text: next, value: String(number) });
        onChange?.(number);
      }}
    />
  );
}

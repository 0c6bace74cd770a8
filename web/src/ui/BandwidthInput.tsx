import { useState } from "react";

import { type BandwidthUnit, fromMib, type Limit, toMib } from "./bandwidth";
import { NumberInput, type NumberInputProps } from "./NumberInput";

interface Props extends Omit<NumberInputProps, "value" | "onChange"> {
  /** The unit of value and onChange. */
  unit: BandwidthUnit;
  value?: Limit;
  onChange: (value: Limit) => void;
}

/** An input for a limit in MiB/s; the form holds it in the API's unit. An unchanged limit keeps its exact value. */
export function BandwidthInput({ unit, value = "", onChange, ...props }: Props) {
  const [initial] = useState(value);
  // Converting the value back would change a number while it is typed, such as "1.0".
  const [entered, setEntered] = useState<Limit>();
  const isValue = (mib: Limit) => String(fromMib(mib, unit, initial)) === String(value);
  return (
    <NumberInput
      {...props}
      allowDecimal
      value={entered !== undefined && isValue(entered) ? entered : toMib(value, unit)}
      onChange={(mib) => {
        setEntered(mib);
        if (!isValue(mib)) onChange(fromMib(mib, unit, initial));
      }}
    />
  );
}

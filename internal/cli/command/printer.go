package command

import (
	"io"
	"slices"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/output"
)

// Printer prints the result of a command in the format that --output selects.
type Printer struct {
	Env    *Env
	Format string
}

// OutputFlag adds --output to cmd and returns the printer that it controls.
func (env *Env) OutputFlag(cmd *cobra.Command) *Printer {
	o := &Printer{Env: env, Format: "table"}
	cmd.Flags().StringVarP(&o.Format, "output", "o", o.Format, "output format: table, json or yaml")
	check := cmd.PreRunE
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if err := CheckOutput(cmd, o.Format); err != nil {
			return err
		}
		if check != nil {
			return check(cmd, args)
		}
		return nil
	}
	return o
}

// CheckOutput returns a usage error unless format is a valid value of --output.
func CheckOutput(cmd *cobra.Command, format string) error {
	if !slices.Contains([]string{"table", "json", "yaml"}, format) {
		return UsageError(cmd, "--output must be table, json or yaml, not %q", format)
	}
	return nil
}

// Structured reports whether the format is JSON or YAML.
func (o *Printer) Structured() bool { return o.Format != "table" }

// Print writes v as JSON or YAML, or calls table for human-readable output.
func (o *Printer) Print(v any, table func(w io.Writer)) error {
	if !o.Structured() {
		table(o.Env.Stdout)
		return nil
	}
	return output.Encode(o.Env.Stdout, o.Format, v)
}

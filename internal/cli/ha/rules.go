package ha

import (
	"cmp"
	"context"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func rulesCommand(env *command.Env) *cobra.Command {
	return command.Group("rules", "Manage HA affinity rules",
		"  sauh ha rules add node-affinity shop-near --resources vm:100 --nodes n1:2,n2\n"+
			"  sauh ha rules add resource-affinity two-shops --resources vm:100,vm:101 --affinity negative",
		rulesList(env), rulesConfig(env), rulesAdd(env), rulesSet(env), rulesRemove(env))
}

func ruleSettings() []command.Setting {
	return []command.Setting{
		{Flag: "resources", Key: "resources", Help: "comma-separated list of HA resources, such as vm:100,ct:101"},
		{Flag: "nodes", Key: "nodes", Help: "node-affinity: nodes with optional priorities, such as n1:2,n2"},
		{Flag: "affinity", Key: "affinity", Help: "resource-affinity: positive (together) or negative (apart)"},
		{
			Flag: "strict", Key: "strict", Help: "enforce the rule instead of treating it as a preference (default: " +
				"false for node-affinity, true for resource-affinity)", Bool: true,
		},
		{
			Flag: "domain", Key: "domain",
			Help: "resource-affinity: failure domain, one of node, rack or site (default: node)",
		},
		{
			Flag: "weight", Key: "weight",
			Help: "resource-affinity with --strict=false: cost of violating the rule, 1 to 1000 (default: 100)",
		},
		{Flag: "disable", Key: "disable", Help: "disable the rule", Bool: true},
		{Flag: "comment", Key: "comment", Help: "comment"},
	}
}

func rulesList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List HA rules", Example: "  sauh ha rules list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := c.Rules(ctx)
		if err != nil {
			return err
		}
		return out.Print(all.List, func(w io.Writer) {
			rows := [][]string{{"RULE", "TYPE", "RESOURCES", "CONSTRAINT", "COMMENT"}}
			for _, r := range all.List {
				rows = append(rows, []string{r.ID, r.Type, r.Values["resources"], describeRule(r), r.Values["comment"]})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// describeRule summarizes a rule's constraint.
func describeRule(r api.Section) string {
	v := r.Values
	text := "nodes " + v["nodes"]
	if r.Type == "resource-affinity" {
		domain := cmp.Or(v["domain"], "node")
		text = "same " + domain
		if v["affinity"] == "negative" {
			text = "different " + domain + "s"
		}
	}
	switch {
	case v["strict"] == "1":
		text += ", strict"
	case r.Type == "resource-affinity":
		text += ", weight " + cmp.Or(v["weight"], "100")
	}
	if v["disable"] == "1" {
		text += ", DISABLED"
	}
	return text
}

func rulesConfig(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "config", Short: "Show the HA rule configuration", Example: "  sauh ha rules config", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := c.Rules(ctx)
		if err != nil {
			return err
		}
		return out.Print(all, func(w io.Writer) {
			for i, r := range all.List {
				if i > 0 {
					_, _ = io.WriteString(w, "\n")
				}
				output.Section(w, r.Type+": "+r.ID, r.Values)
			}
		})
	})
	return cmd
}

func rulesAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add TYPE RULE", Short: "Create a node-affinity or resource-affinity rule",
		Long:    "A rule that conflicts with others is rejected. The error lists the smallest conflicting set.",
		Example: "  sauh ha rules add node-affinity shop-near --resources vm:100 --nodes n1:2,n2 --strict",
		Args:    command.Args("TYPE", "RULE"),
	}
	set := command.SettingFlags(cmd.Flags(), ruleSettings()...)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		values := set.Values(cmd.Flags())
		if err := checkRule(cmd, args[0], values); err != nil {
			return err
		}
		if err := c.AddRule(ctx, api.Section{Type: args[0], ID: args[1], Values: values}); err != nil {
			return err
		}
		env.Say("rule %s added", args[1])
		return nil
	})
	return cmd
}

// checkLists rejects an empty item in a rule's lists, as in "n1,".
func checkLists(cmd *cobra.Command, values map[string]string) error {
	for _, key := range []string{"resources", "nodes"} {
		if v := values[key]; v != "" && slices.Contains(strings.Split(v, ","), "") {
			return command.UsageError(cmd, "--%s has an empty item in %q: separate items with a single comma", key, v)
		}
	}
	return nil
}

// checkRule validates a new rule before it is sent to the API.
func checkRule(cmd *cobra.Command, typ string, values map[string]string) error {
	if err := checkRuleType(cmd, typ); err != nil {
		return err
	}
	if values["resources"] == "" {
		return command.UsageError(cmd, "%s needs --resources", cmd.CommandPath())
	}
	return checkLists(cmd, values)
}

func checkRuleType(cmd *cobra.Command, typ string) error {
	if typ != "node-affinity" && typ != "resource-affinity" {
		return command.UsageError(cmd, "unknown rule type %q: use node-affinity or resource-affinity", typ)
	}
	return nil
}

func rulesSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set RULE", Short: "Update an HA rule",
		Example: "  sauh ha rules set shop-near --nodes n1:2,n2:2\n  sauh ha rules set shop-near --disable=false",
		Args:    command.Args("RULE"),
	}
	set := command.SettingFlags(cmd.Flags(), ruleSettings()...).WithEditFlags(cmd.Flags())
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e, err := set.Edit(cmd)
		if err != nil {
			return err
		}
		if err := checkLists(cmd, e.Set); err != nil {
			return err
		}
		if err := c.SetRule(ctx, args[0], e); err != nil {
			return err
		}
		env.Say("rule %s updated", args[0])
		return nil
	})
	return cmd
}

func rulesRemove(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "remove RULE", Short: "Delete an HA rule", Example: "  sauh ha rules remove shop-near",
		Args: command.Args("RULE"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.RemoveRule(ctx, args[0]); err != nil {
				return err
			}
			env.Say("rule %s removed", args[0])
			return nil
		}),
	}
}

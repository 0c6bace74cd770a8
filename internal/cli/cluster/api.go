package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
)

func apiCommand(env *command.Env) *cobra.Command {
	return command.Group("api", "Send raw API requests",
		"  sauh api get /nodes\n  sauh api get /cluster/resources type=vm\n  sauh api get /sauh/coverage",
		apiRequest(env, "get", http.MethodGet, "Send a GET request", "  sauh api get /nodes/n1/qemu/100/config"),
		apiRequest(env, "post", http.MethodPost, "Send a POST request",
			"  sauh api post /nodes/n1/qemu/100/status/start"),
		apiRequest(env, "put", http.MethodPut, "Send a PUT request", "  sauh api put /nodes/n1/qemu/100/config "+
			"cores=2 delete=net1\n  sauh api put /access/password userid=joe@pve --params - <file"),
		apiRequest(env, "delete", http.MethodDelete, "Send a DELETE request",
			"  sauh api delete /nodes/n1/qemu/100 purge=1"))
}

func apiRequest(env *command.Env, use, method, short, example string) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use: use + " PATH [NAME=VALUE…]", Short: short, Example: example, Args: cobra.ArbitraryArgs,
		Long: "Paths and parameters follow the Proxmox VE API. Sauh's extensions are under /sauh.\n" +
			"String responses are printed as plain text, all others as JSON.",
	}
	cmd.Flags().StringVar(&file, "params", "",
		"read more parameters from a file (- for standard input), one NAME=VALUE per line; use this for passwords")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(args) == 0 || !strings.HasPrefix(args[0], "/") || strings.Contains(args[0], "?") {
			return command.UsageError(cmd, "%s needs a path such as /nodes, followed by NAME=VALUE parameters",
				cmd.CommandPath())
		}
		more, err := paramLines(env, file)
		if err != nil {
			return err
		}
		params := url.Values{}
		for i, a := range append(args[1:], more...) {
			name, value, ok := strings.Cut(a, "=")
			switch {
			case ok && name != "":
				params.Add(name, value)
			case i < len(args)-1:
				return command.UsageError(cmd, "invalid parameter %q: expected NAME=VALUE", a)
			default: // do not print the line, which may be a secret
				return command.UsageError(cmd, "invalid parameter on line %d of --params: expected NAME=VALUE",
					i-len(args)+2)
			}
		}
		data, err := c.Request(ctx, method, args[0], params)
		if err != nil {
			return err
		}
		return printResponse(env, data)
	})
	return cmd
}

// paramLines reads the lines of a file. "" means no file, and "-" standard input.
func paramLines(env *command.Env, file string) ([]string, error) {
	if file == "" {
		return nil, nil
	}
	text, err := env.ReadText(file)
	if err != nil {
		return nil, fmt.Errorf("read parameters: %w", err)
	}
	var lines []string
	for line := range strings.Lines(text) {
		lines = append(lines, strings.TrimSuffix(line, "\n"))
	}
	return lines, nil
}

func printResponse(env *command.Env, data json.RawMessage) error {
	var text string
	switch {
	case len(data) == 0 || string(data) == "null":
		return nil
	case json.Unmarshal(data, &text) == nil:
		env.Say("%s", text)
		return nil
	}
	var b bytes.Buffer
	if err := json.Indent(&b, data, "", "  "); err != nil {
		return err
	}
	b.WriteByte('\n')
	_, err := io.Copy(env.Stdout, &b)
	return err
}

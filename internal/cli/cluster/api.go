package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
)

func apiCommand(env *command.Env) *cobra.Command {
	return command.Group("api", "Send any request of the API", "  sauh api get /nodes\n  sauh api get /cluster/resources type=vm\n  sauh api get /sauh/coverage",
		apiRequest(env, "get", http.MethodGet, "Ask for something", "  sauh api get /nodes/n1/qemu/100/config"),
		apiRequest(env, "post", http.MethodPost, "Make or do something", "  sauh api post /nodes/n1/qemu/100/status/start"),
		apiRequest(env, "put", http.MethodPut, "Change something", "  sauh api put /nodes/n1/qemu/100/config cores=2 delete=net1\n  sauh api put /access/password userid=joe@pve --params - <file"),
		apiRequest(env, "delete", http.MethodDelete, "Remove something", "  sauh api delete /nodes/n1/qemu/100 purge=1"))
}

func apiRequest(env *command.Env, use, method, short, example string) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use: use + " PATH [NAME=VALUE…]", Short: short, Example: example, Args: cobra.ArbitraryArgs,
		Long: "Paths and parameters are those of Proxmox VE's API, and Sauh's own below /sauh. An answer that is a text is printed as it is, and every other as JSON.",
	}
	cmd.Flags().StringVar(&file, "params", "", "a file with a line NAME=VALUE for each further parameter, - for standard input: passwords belong there")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(args) == 0 || !strings.HasPrefix(args[0], "/") || strings.Contains(args[0], "?") {
			return command.UsageError(cmd, "%s needs a path such as /nodes, and parameters behind it as NAME=VALUE", cmd.CommandPath())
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
				return command.UsageError(cmd, "%q is no parameter: write NAME=VALUE", a)
			default: // it may be a secret
				return command.UsageError(cmd, "line %d of --params is no parameter: write NAME=VALUE", i-len(args)+2)
			}
		}
		data, err := c.Ask(ctx, method, args[0], params)
		if err != nil {
			return err
		}
		return printAnswer(env, data)
	})
	return cmd
}

// paramLines reads the lines of a file, of which "" is none and "-" standard input.
func paramLines(env *command.Env, file string) ([]string, error) {
	from := env.Stdin
	switch file {
	case "":
		return nil, nil
	case "-":
	default:
		f, err := os.Open(file)
		if err != nil {
			return nil, fmt.Errorf("read the parameters: %w", err)
		}
		defer f.Close()
		from = f
	}
	var lines []string
	s := bufio.NewScanner(from)
	for s.Scan() {
		lines = append(lines, s.Text())
	}
	return lines, s.Err()
}

func printAnswer(env *command.Env, data json.RawMessage) error {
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

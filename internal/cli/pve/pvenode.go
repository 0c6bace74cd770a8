package pve

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/acmeconf"
)

const thisNode = " /nodes/{node}"

func pvenodeCommand(env *command.Env) *cobra.Command {
	const custom, task = thisNode + "/certificates/custom", "GET" + thisNode + "/tasks"
	return pveProgram(env, "pvenode", "Manage this node (Proxmox VE-compatible)", "config get", append([]pveCommand{
		{
			name: "config get", call: "GET" + thisNode + "/config", show: showNodeConfig,
			short: "Show the node's options",
		},
		{
			name: "config set", call: "PUT" + thisNode + "/config", short: "Update the node's options",
			example: "--acme domains=n1.example.com",
		},
		{name: "startall", call: "POST" + thisNode + "/startall", short: "Start the guests that have onboot set"},
		{name: "stopall", call: "POST" + thisNode + "/stopall", short: "Stop all guests"},
		{
			name: "migrateall", args: "TARGET", call: "POST" + thisNode + "/migrateall", short: "Migrate all guests",
			example: "n2",
		},
		formatted(pveCommand{
			name: "cert info", call: "GET" + thisNode + "/certificates/info", short: "Show the node's certificates",
		}, printCertificates),
		formatted(pveCommand{
			name: "cert set", args: "CERTIFICATES [KEY]", call: "POST" + custom, short: "Install a custom certificate",
			example: "fullchain.pem privkey.pem --force",
		}, printCertificates),
		{name: "cert delete", args: "[RESTART]", call: "DELETE" + custom, short: "Remove the custom certificate"},
		formatted(pveCommand{name: "task list", call: task, short: "List the node's tasks"}, printTasks),
		formatted(pveCommand{
			name: "task status", args: "UPID", call: task + "/{upid}/status", short: "Show a task's status",
			example: "UPID",
		}, (*pveFormat).printAny),
		{
			name: "task log", args: "UPID", call: task + "/{upid}/log?limit=0", show: showFields("t"),
			short: "Show a task's log", example: "UPID",
		},
		{name: "wakeonlan", unsupported: "Sauh does not send Wake-on-LAN packets; power the node on through its BMC"},
		{name: "apt history", unsupported: "read /var/log/apt/history.log instead"},
	}, acmeCommands()...))
}

func acmeCommands() []pveCommand {
	const account, plugin = " /cluster/acme/account", " /cluster/acme/plugins"
	const cert = thisNode + "/certificates/acme/certificate"
	return []pveCommand{
		{name: "acme account list", call: "GET" + account, show: showFields("name"), short: "List ACME accounts"},
		{
			name: "acme account register", args: "[NAME] [CONTACT]", call: "POST" + account, do: registerAccount,
			short: "Register an ACME account", example: "default admin@example.com",
		},
		formatted(pveCommand{
			name: "acme account info", args: "[NAME]", call: "GET" + account + "/{name}", short: "Show an ACME account",
		}, (*pveFormat).printAny),
		prepared(pveCommand{
			name: "acme account update", args: "[NAME]", call: "PUT" + account + "/{name}",
			short: "Update an ACME account", example: "--contact admin@example.com",
		}),
		prepared(pveCommand{
			name: "acme account deactivate", args: "[NAME]", call: "DELETE" + account + "/{name}",
			short: "Deactivate an ACME account",
		}),
		prepared(pveCommand{name: "acme cert order", call: "POST" + cert, short: "Order a certificate"}),
		prepared(pveCommand{name: "acme cert renew", call: "PUT" + cert, short: "Renew the certificate"}),
		prepared(pveCommand{name: "acme cert revoke", call: "DELETE" + cert, short: "Revoke the certificate"}),
		formatted(pveCommand{name: "acme plugin list", call: "GET" + plugin, short: "List ACME plugins"},
			(*pveFormat).printAny),
		formatted(pveCommand{
			name: "acme plugin config", args: "ID", call: "GET" + plugin + "/{id}", short: "Show an ACME plugin",
			example: "dns",
		}, (*pveFormat).printAny),
		prepared(pveCommand{
			name: "acme plugin add", args: "TYPE ID", call: "POST" + plugin, short: "Add an ACME plugin",
			example: "dns cloudflare --api cf --data dns.txt",
		}),
		prepared(pveCommand{
			name: "acme plugin set", args: "ID", call: "PUT" + plugin + "/{id}", short: "Update an ACME plugin",
			example: "dns --data dns.txt",
		}),
		{
			name: "acme plugin remove", args: "ID", call: "DELETE" + plugin + "/{id}", short: "Delete an ACME plugin",
			example: "dns",
		},
	}
}

// callPrepared is call for a command of pvenode. It fills in the default account, and reads the files that the
// parameters name.
func (r *pveRun) callPrepared(call string) (json.RawMessage, error) {
	if strings.Contains(call, "/acme/account") && !r.params.Has("name") {
		r.params.Set("name", acmeconf.DefaultAccount)
	}
	for _, name := range []string{"certificates", "key", "data"} {
		if !r.params.Has(name) {
			continue
		}
		text, err := r.env.ReadText(r.params.Get(name))
		if err != nil {
			return nil, err
		}
		if name == "data" {
			text = base64.StdEncoding.EncodeToString([]byte(text))
		}
		r.params.Set(name, text)
	}
	return r.call(call)
}

// prepared makes a command use callPrepared.
func prepared(p pveCommand) pveCommand {
	p.do = func(r *pveRun) error { return r.runTask(p.call) }
	return p
}

// runTask makes a call, and reports the end of its task if it has one.
func (r *pveRun) runTask(call string) error {
	data, err := r.callPrepared(call)
	if err == nil {
		err = r.wait(data)
	}
	if err == nil && strings.HasPrefix(string(data), `"UPID:`) {
		r.env.Say("Task OK")
	}
	return err
}

// formatted is like prepared, for a command with the output options. asText prints the format "text".
func formatted(p pveCommand, asText func(*pveFormat, *command.Env, json.RawMessage) error) pveCommand {
	p.options = "output-format noborder? noheader? quiet? human-readable?"
	p.do = func(r *pveRun) error {
		format, err := r.format()
		if err != nil {
			return err
		}
		data, err := r.callPrepared(p.call)
		switch {
		case err != nil:
			return err
		case format.format == "text":
			return asText(format, r.env, data)
		}
		return format.printAny(r.env, data)
	}
	return p
}

func printCertificates(format *pveFormat, env *command.Env, data json.RawMessage) error {
	if !strings.HasPrefix(string(data), "[") {
		data = json.RawMessage("[" + string(data) + "]")
	}
	certs, err := pveRows(data)
	format.noheader = "1"
	for _, cert := range certs {
		var rows []map[string]any
		for key, value := range cert {
			if key != "pem" {
				rows = append(rows, map[string]any{"key": key, "value": cellText(value)})
			}
		}
		err = errors.Join(err, format.print(env, rows, []string{"key", "value"}))
	}
	return err
}

func printTasks(format *pveFormat, env *command.Env, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil {
		return err
	}
	for _, row := range rows {
		switch status := text(row["status"]); {
		case status == "":
			row["status"] = "RUNNING"
		case status != "OK" && status != "RUNNING" && !strings.HasPrefix(status, "WARNINGS"):
			row["status"] = "ERROR"
		}
	}
	return format.print(env, rows, strings.Fields("upid type id user starttime endtime status"))
}

// showNodeConfig prints the options as they are in the node's file.
func showNodeConfig(r *pveRun, data json.RawMessage) error {
	all, err := pveObject(data)
	for line := range strings.Lines(text(all["description"])) {
		r.env.Say("#%s", output.OneLine(strings.TrimSuffix(line, "\n")))
	}
	delete(all, "description")
	delete(all, "digest")
	return cmp.Or(err, showObject(r, all))
}

// registerAccount asks the questions that Proxmox VE asks, in its order, because scripts pipe the answers in.
func registerAccount(r *pveRun) (err error) {
	if !r.params.Has("contact") && strings.Contains(r.params.Get("name"), "@") {
		r.params.Set("contact", r.params.Get("name"))
		r.params.Del("name")
	}
	if !r.params.Has("contact") {
		return command.UsageError(r.cmd, "%s needs CONTACT", r.cmd.CommandPath())
	}
	ask := func(question string) (answer string) {
		if err == nil {
			answer, err = r.env.Ask(question)
		}
		return answer
	}
	directory, custom := r.params.Get("directory"), false
	if directory == "" {
		r.env.Say("Directory endpoints:\n0) Let's Encrypt V2 (%s)\n1) Let's Encrypt V2 Staging (%s)\n2) Custom",
			api.LetsEncrypt, api.LetsEncryptStaging)
		choice := ask("Enter selection: ")
		directory = map[string]string{"0": api.LetsEncrypt, "1": api.LetsEncryptStaging}[choice]
		if custom = choice == "2"; custom {
			directory = ask("Enter custom URL: ")
		}
	}
	if directory == "" {
		return errors.New("no directory was selected; answer 0, 1 or 2, or pass --directory URL")
	}
	r.params.Set("directory", directory)
	meta, err := r.acmeMeta(directory)
	if err != nil {
		return err
	}
	if meta.TermsOfService != "" {
		r.env.Say("Terms of Service: %s", output.OneLine(meta.TermsOfService))
		if !strings.EqualFold(ask("Do you agree to the above terms? [y|N]: "), "y") {
			return errors.New("cannot continue without agreeing to the terms; answer y")
		}
		r.params.Set("tos_url", meta.TermsOfService)
	}
	if !r.params.Has("eab-kid") && (meta.ExternalAccountRequired ||
		custom && strings.EqualFold(ask("Do you want to use external account binding? [y|N]: "), "y")) {
		r.params.Set("eab-kid", ask("Enter EAB key id: "))
		r.params.Set("eab-hmac-key", ask("Enter EAB key: "))
	}
	if err != nil {
		return err
	}
	return r.runTask("POST /cluster/acme/account")
}

func (r *pveRun) acmeMeta(directory string) (meta api.ACMEMeta, err error) {
	data, err := r.c.Call(r.ctx, "GET", "/cluster/acme/meta", map[string][]string{"directory": {directory}})
	if err == nil {
		err = json.Unmarshal(data, &meta)
	}
	return meta, err
}

// smallPrograms returns the tools of which Sauh has one function each.
func smallPrograms(env *command.Env) []*cobra.Command {
	const automatic = "the agent applies the rules by itself; turn them on or off with " +
		"'pvesh set /cluster/firewall/options --enable 1' or 0"
	const free = "Sauh needs no subscription"
	return []*cobra.Command{
		newCommand(env, pveCommand{
			call: "GET" + thisNode + "/report", show: showText, short: "Print a report on this node",
		}, "pvereport", "pvereport"),
		pveProgram(env, "pvesubscription", "Show that no subscription is needed (Proxmox VE-compatible)", "get",
			[]pveCommand{
				{name: "get", call: "GET" + thisNode + "/subscription", show: showConfig, short: "Show the status"},
				{name: "set", unsupported: free},
				{name: "update", unsupported: free},
				{name: "delete", unsupported: free},
			}),
		pveProgram(env, "pve-firewall", "Show the firewall's status (Proxmox VE-compatible)", "status", []pveCommand{
			{
				name: "status", call: "GET /cluster/firewall/options", show: showFirewallStatus,
				short: "Show whether the cluster's firewall is enabled",
			},
			{name: "start", unsupported: automatic},
			{name: "restart", unsupported: automatic},
			{name: "stop", unsupported: automatic},
			{name: "compile", unsupported: "show the rules in force with 'nft list ruleset'"},
		}),
	}
}

// showFirewallStatus says "running" because the agent, which has responded, applies the rules.
func showFirewallStatus(r *pveRun, data json.RawMessage) error {
	options, err := pveObject(data)
	if err != nil {
		return fmt.Errorf("read the firewall's options: %w", err)
	}
	r.env.Say("Status: %s/running",
		map[bool]string{true: "enabled", false: "disabled"}[intValue(options["enable"]) != 0])
	return nil
}

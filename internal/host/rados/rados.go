// Package rados is a shortcut for the few `ceph` commands that an HA recovery waits for. That program spends most of
// its time on starting and on downloading the syntax of all commands; Ceph's Python binding, on which it is built,
// starts much faster. This package is not a client library and reports no errors: when the shortcut fails, the caller
// runs `ceph`, which explains why. Only idempotent commands may be listed in [commands].
package rados

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

// script sends the request in its second argument with the settings in its first.
const script = `
import json, os, sys, rados
settings = json.loads(sys.argv[1])
cluster = rados.Rados(name=settings.pop("name"), conffile=settings.pop("conf"), conf=settings)
cluster.connect()
status, output, _ = cluster.mon_command(sys.argv[2], b"")
sys.stdout.buffer.write(output)
sys.stdout.flush()
os._exit(1 if status else 0)
`

// commands returns the names of each command's arguments. A name that ends in "..." takes all remaining ones.
func commands() map[string][]string {
	return map[string][]string{
		"auth get-or-create": {"entity", "caps..."},
		"osd blocklist ls":   {},
		"osd blocklist":      {"blocklistop", "addr", "expire"},
		"osd down":           {"ids..."},
		"osd dump":           {},
	}
}

// Try returns what the `ceph` command line argv would print. It returns false if it does not know the command or one of
// its options, or if the command fails.
func Try(ctx context.Context, argv ...string) ([]byte, bool) {
	settings, request, ok := translate(argv)
	if !ok {
		return nil, false
	}
	out, err := sys.OutputWithInput(ctx, strings.NewReader(script), "/usr/bin/python3", "-I", "-", settings, request)
	return out, err == nil
}

// Output is [sys.Output] with the shortcut.
func Output(ctx context.Context, argv ...string) ([]byte, error) {
	if out, ok := Try(ctx, argv...); ok {
		return out, nil
	}
	return sys.Output(ctx, argv...)
}

// translate returns the arguments of script. The options must precede the command.
func translate(argv []string) (settings, request string, ok bool) {
	if len(argv) == 0 || argv[0] != "ceph" {
		return "", "", false
	}
	set, fields := map[string]string{"name": "client.admin", "conf": ""}, map[string]any{}
	names := map[string]string{
		"--conf": "conf", "--name": "name", "--keyring": "keyring", "-m": "mon_host",
		"--connect-timeout": "client_mount_timeout",
	}
	words := argv[1:]
	for ; len(words) > 1 && strings.HasPrefix(words[0], "-"); words = words[2:] {
		switch option, value := words[0], words[1]; {
		case option == "--format":
			fields["format"] = value
		case option == "--id":
			set["name"] = "client." + value
		case names[option] != "":
			set[names[option]] = value
		default:
			return "", "", false
		}
	}
	if slices.ContainsFunc(words, func(w string) bool { return strings.HasPrefix(w, "-") }) || !parse(words, fields) {
		return "", "", false
	}
	a, _ := json.Marshal(set) // strings always encode
	b, err := json.Marshal(fields)
	return string(a), string(b), err == nil
}

// parse adds the longest known command at the start of words, and its arguments, to fields.
func parse(words []string, fields map[string]any) bool {
	for n := len(words); n > 0; n-- {
		prefix, args := strings.Join(words[:n], " "), words[n:]
		names, known := commands()[prefix]
		if !known {
			continue
		}
		fields["prefix"] = prefix
		for _, name := range names {
			switch list, isList := strings.CutSuffix(name, "..."); {
			case len(args) == 0:
			case isList:
				fields[list], args = args, nil
			case name == "expire": // the monitors refuse a number without a fraction
				fields[name], args = json.Number(args[0]+".0"), args[1:]
			default:
				fields[name], args = args[0], args[1:]
			}
		}
		return len(args) == 0
	}
	return false
}

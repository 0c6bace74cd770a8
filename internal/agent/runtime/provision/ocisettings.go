package provision

import (
	"errors"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/inroot"
	"sauh.dev/sauh/internal/ct/template"
)

// adoptImageSettings adds the runtime settings of an OCI image to conf. The user's own values take precedence. The
// image is untrusted, so only these settings are taken over, and each value is checked.
func adoptImageSettings(conf *pveconf.Guest, image template.Info, root *os.File) error {
	if conf.Container().Entrypoint == "" {
		line, err := commandLine(image.Entrypoint)
		if err == nil {
			err = conf.Set("entrypoint", line)
		}
		if err != nil {
			return model.Errorf(model.ErrInvalid, "cannot use the image's command (%v); set entrypoint", err)
		}
	}
	if env := mergeEnv(image.Env, conf.Container().Env); len(env) > 0 {
		if err := conf.Set("env", strings.Join(env, "\x00")); err != nil {
			return fmt.Errorf("the image's environment: %w", err)
		}
	}
	if program, _, _ := strings.Cut(conf.Container().Entrypoint, " "); isInit(program) {
		return nil // an init system configures the network itself and has its own signals
	}
	raw, err := processSettings(image, inroot.New(root))
	if err != nil {
		return err
	}
	for _, p := range raw {
		if err := conf.AddRaw(p.Key, p.Value); err != nil {
			return err
		}
	}
	for _, nic := range conf.Container().NICs {
		if _, set := nic.Props.Get("host-managed"); !set {
			if err := conf.Set(nic.Key,
				pveconf.KeysOf(model.CT).Print(nic.Key, nic.Props.Set("host-managed", "1"))); err != nil {
				return err
			}
		}
	}
	return nil
}

func isInit(program string) bool {
	return slices.Contains([]string{"/sbin/init", "/usr/sbin/init", "/lib/systemd/systemd", "/usr/lib/systemd/systemd"},
		program)
}

// commandLine quotes a command for LXC, which knows quotes around a whole argument but no escapes.
func commandLine(command []string) (string, error) {
	if len(command) == 0 {
		return "", errors.New("it has none")
	}
	words := slices.Clone(command)
	for i, word := range words {
		switch {
		case word != "" && !strings.ContainsAny(word, " \t'\""):
		case !strings.Contains(word, "'"):
			words[i] = "'" + word + "'"
		case !strings.Contains(word, `"`):
			words[i] = `"` + word + `"`
		default:
			return "", errors.New("an argument contains both kinds of quotes")
		}
	}
	return strings.Join(words, " "), nil
}

// mergeEnv returns the image's variables that the user has not set, followed by the user's.
func mergeEnv(image, user []string) []string {
	kept := slices.DeleteFunc(slices.Clone(image), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return slices.ContainsFunc(user, func(own string) bool { return strings.HasPrefix(own, name+"=") })
	})
	return append(kept, user...)
}

var signalName = regexp.MustCompile(`^(\d{1,2}|SIG[A-Z0-9]+([+-]\d{1,2})?)$`)

// processSettings returns the raw LXC keys for the image's stop signal, working directory and user.
func processSettings(image template.Info, root inroot.Root) ([]pveconf.Prop, error) {
	signal := strings.ToUpper(image.StopSignal)
	if signal == "" {
		signal = "SIGTERM"
	} else if !signalName.MatchString(signal) {
		signal = "SIG" + signal
	}
	if !signalName.MatchString(signal) {
		return nil, model.Errorf(model.ErrInvalid, "the image's stop signal %.40q is not a signal; correct the image",
			image.StopSignal)
	}
	raw := []pveconf.Prop{{Key: "lxc.signal.halt", Value: signal}}
	if dir := path.Clean("/" + image.WorkDir); dir != "/" {
		created, err := root.MakeDir(dir, 0o755) // an image need not contain it
		if err != nil {
			return nil, fmt.Errorf("the image's working directory: %w", err)
		}
		created.Close()
		raw = append(raw, pveconf.Prop{Key: "lxc.init.cwd", Value: dir})
	}
	if image.User == "" {
		return raw, nil
	}
	user, group, hasGroup := strings.Cut(image.User, ":")
	account, err := lookUpID(root, "/etc/passwd", user)
	if err != nil {
		return nil, err
	}
	raw = append(raw, pveconf.Prop{Key: "lxc.init.uid", Value: account.id})
	if hasGroup { // the image format specifies that the user's own groups then do not apply
		named, err := lookUpID(root, "/etc/group", group)
		return append(raw, pveconf.Prop{Key: "lxc.init.gid", Value: named.id}), err
	}
	raw = append(raw, pveconf.Prop{Key: "lxc.init.gid", Value: account.primary})
	if groups := groupsOf(root, account.name); groups != nil {
		raw = append(raw, pveconf.Prop{Key: "lxc.init.groups", Value: strings.Join(groups, ",")})
	}
	return raw, nil
}

// isID accepts the IDs that an unprivileged container has.
func isID(s string) bool {
	_, err := strconv.ParseUint(s, 10, 16)
	return err == nil
}

// readEntries returns the lines of the container's /etc/passwd or /etc/group that have a valid ID, with at least four
// fields each. A missing file has none.
func readEntries(root inroot.Root, file string) (entries [][]string) {
	text, _ := root.ReadFile(file, 1<<20)
	for line := range strings.Lines(string(text)) {
		if fields := append(strings.Split(strings.TrimSpace(line), ":"), "", "", ""); isID(fields[2]) {
			entries = append(entries, fields)
		}
	}
	return entries
}

// identity is a user or a group. name is "" for a number without an entry, and primary is a user's group.
type identity struct{ name, id, primary string }

// lookUpID resolves a name or a number in the container's /etc/passwd or /etc/group.
func lookUpID(root inroot.Root, file, name string) (identity, error) {
	for _, fields := range readEntries(root, file) {
		if fields[0] == name || fields[2] == name {
			if !isID(fields[3]) {
				fields[3] = "0"
			}
			return identity{fields[0], fields[2], fields[3]}, nil
		}
	}
	if !isID(name) {
		return identity{}, model.Errorf(model.ErrInvalid, "the image runs as %.40q, which is neither in its %s "+
			"nor an ID below 65536; correct the image", name, file)
	}
	return identity{id: name, primary: "0"}, nil
}

// groupsOf returns the IDs of a user's supplementary groups.
func groupsOf(root inroot.Root, user string) (ids []string) {
	for _, fields := range readEntries(root, "/etc/group") {
		if user != "" && slices.Contains(strings.Split(fields[3], ","), user) {
			ids = append(ids, fields[2])
		}
	}
	return ids
}

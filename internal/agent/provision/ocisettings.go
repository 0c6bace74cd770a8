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

// adoptImageSettings adds to conf how an OCI image wants to be run. The user's own values take precedence. The image is
// untrusted, so only these settings are taken over, and each value is checked.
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
		return nil // it configures the network and has its own signals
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
			if err := conf.Set(nic.Key, pveconf.KeysOf(model.CT).Print(nic.Key, nic.Props.Set("host-managed", "1"))); err != nil {
				return err
			}
		}
	}
	return nil
}

func isInit(program string) bool {
	return slices.Contains([]string{"/sbin/init", "/usr/sbin/init", "/lib/systemd/systemd", "/usr/lib/systemd/systemd"}, program)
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
		return nil, model.Errorf(model.ErrInvalid, "the image's stop signal %.40q is not a signal; correct the image", image.StopSignal)
	}
	raw := []pveconf.Prop{{Key: "lxc.signal.halt", Value: signal}}
	if dir := path.Clean("/" + image.WorkDir); dir != "/" {
		made, err := root.MakeDir(dir, 0o755) // an image need not contain it
		if err != nil {
			return nil, fmt.Errorf("the image's working directory: %w", err)
		}
		made.Close()
		raw = append(raw, pveconf.Prop{Key: "lxc.init.cwd", Value: dir})
	}
	if image.User == "" {
		return raw, nil
	}
	user, group, hasGroup := strings.Cut(image.User, ":")
	uid, gid, err := lookUpID(root, "/etc/passwd", user)
	if err == nil && hasGroup {
		gid, _, err = lookUpID(root, "/etc/group", group)
	}
	return append(raw, pveconf.Prop{Key: "lxc.init.uid", Value: uid}, pveconf.Prop{Key: "lxc.init.gid", Value: gid}), err
}

// lookUpID resolves a name or a number in the container's /etc/passwd or /etc/group. primary is a user's group.
func lookUpID(root inroot.Root, file, name string) (id, primary string, err error) {
	isID := func(s string) bool { _, err := strconv.ParseUint(s, 10, 16); return err == nil }
	text, _ := root.ReadFile(file, 1<<20) // a number needs no entry
	for line := range strings.Lines(string(text)) {
		fields := append(strings.Split(strings.TrimSpace(line), ":"), "", "", "")
		if (fields[0] == name || fields[2] == name) && isID(fields[2]) {
			if !isID(fields[3]) {
				return fields[2], "0", nil
			}
			return fields[2], fields[3], nil
		}
	}
	if !isID(name) {
		return "", "", model.Errorf(model.ErrInvalid, "the image runs as %.40q, which is neither in its %s nor an ID "+
			"below 65536; correct the image", name, file)
	}
	return name, "0", nil
}

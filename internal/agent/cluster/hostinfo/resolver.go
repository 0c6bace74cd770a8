package hostinfo

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

// resolverFile is where the C library and Go read their DNS servers.
const resolverFile = "/etc/resolv.conf"

// Resolver implements api.HostSettings.
func (Settings) Resolver() (servers []string, search string, err error) {
	text, err := os.ReadFile(resolverFile)
	if err != nil {
		return nil, "", fmt.Errorf("read DNS settings: %w", err)
	}
	servers, search = parseResolver(string(text))
	return servers, search, nil
}

// SetResolver implements api.HostSettings.
func (Settings) SetResolver(servers []string, search string) error {
	return changeResolver(resolverFile, servers, search)
}

// parseResolver parses resolv.conf(5). The last search or domain line wins.
func parseResolver(text string) (servers []string, search string) {
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		switch {
		case !isResolverSetting(f):
		case f[0] == "nameserver":
			servers = append(servers, f[1])
		default:
			search = strings.Join(f[1:], " ")
		}
	}
	return servers, search
}

// isResolverSetting reports whether the API manages the line with these fields.
func isResolverSetting(words []string) bool {
	return len(words) > 1 && (words[0] == "nameserver" || words[0] == "search" || words[0] == "domain")
}

// changeResolver updates the file. It refuses one that another program manages, which would overwrite the change.
func changeResolver(file string, servers []string, search string) error {
	if target, err := os.Readlink(file); err == nil {
		return fmt.Errorf("%s is a symbolic link to %s, which is managed by %s; change the settings there, "+
			"or replace the link with a regular file", file, target, managerOf(target))
	}
	old, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("update DNS settings: %w", err)
	}
	return sys.WritePublicFile(file, []byte(withResolver(string(old), servers, search)))
}

// managerOf names the program that manages a resolv.conf symlink with this target.
func managerOf(target string) string {
	for _, p := range [][2]string{
		{"systemd/resolve/", "systemd-resolved"}, {"resolvconf/", "resolvconf"}, {"NetworkManager/", "NetworkManager"},
	} {
		if strings.Contains(target, p[0]) {
			return p[1]
		}
	}
	return "another program"
}

// withResolver puts the new settings in place of the first old one, and keeps all other lines.
func withResolver(text string, servers []string, search string) string {
	settings := ""
	if search != "" {
		settings = "search " + search + "\n"
	}
	for _, server := range servers {
		settings += "nameserver " + server + "\n"
	}
	var out strings.Builder
	for line := range strings.Lines(text) {
		if isResolverSetting(strings.Fields(line)) {
			out.WriteString(settings)
			settings = ""
			continue
		}
		out.WriteString(strings.TrimSuffix(line, "\n") + "\n")
	}
	return out.String() + settings
}

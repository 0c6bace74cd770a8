package hostinfo

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

// resolverFile is where the C library and Go look whom to ask for names.
const resolverFile = "/etc/resolv.conf"

// Resolver implements api.Surroundings.
func (Settings) Resolver() (servers []string, search string, err error) {
	text, err := os.ReadFile(resolverFile)
	if err != nil {
		return nil, "", fmt.Errorf("read DNS settings: %w", err)
	}
	servers, search = parseResolver(string(text))
	return servers, search, nil
}

// SetResolver implements api.Surroundings.
func (Settings) SetResolver(servers []string, search string) error {
	return changeResolver(resolverFile, servers, search)
}

// parseResolver reads resolv.conf(5), of which the last search or domain counts.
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

// isResolverSetting says whether the API shows and changes a line, by its words.
func isResolverSetting(words []string) bool {
	return len(words) > 1 && (words[0] == "nameserver" || words[0] == "search" || words[0] == "domain")
}

// changeResolver leaves a file alone that another program writes: the change would be gone with that one's next.
func changeResolver(file string, servers []string, search string) error {
	if target, err := os.Readlink(file); err == nil {
		return fmt.Errorf("%s is a symbolic link to %s, which is managed by %s; change the settings there, or replace the link with a regular file", file, target, writerOf(target))
	}
	old, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("update DNS settings: %w", err)
	}
	return sys.WritePublicFile(file, []byte(withResolver(string(old), servers, search)))
}

// writerOf knows the programs that put such links there.
func writerOf(target string) string {
	for _, p := range [][2]string{{"systemd/resolve/", "systemd-resolved"}, {"resolvconf/", "resolvconf"}, {"NetworkManager/", "NetworkManager"}} {
		if strings.Contains(target, p[0]) {
			return p[1]
		}
	}
	return "another program"
}

// withResolver has the new settings where the first of the old ones was, and every other line as it is.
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

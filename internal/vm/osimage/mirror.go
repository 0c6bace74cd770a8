package osimage

import (
	"context"
	"fmt"
	"net/url"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

// keyring has the keys of Debian's archive. Debian signs a release also with the key of the previous one, and adds the
// new keys to that release's debian-archive-keyring, so a Debian 12 machine can verify Debian 13.
const keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"

// machineSources returns sources.list lines for a suite on the mirrors from which this machine gets its own Debian
// packages. It returns none if apt knows of no such mirror, as on Ubuntu.
func machineSources(ctx context.Context, suite string) []string {
	out, err := sys.Output(ctx, "apt-get", "indextargets", "--format", "$(LABEL)|$(CODENAME)|$(REPO_URI)",
		"Origin: Debian", "Identifier: Packages")
	if err != nil {
		return nil
	}
	return sourcesFor(string(out), suite)
}

// sourcesFor uses the first mirror of each archive. The image keeps these lines, so it skips mirrors that work only on
// this machine or have a password.
func sourcesFor(targets, suite string) []string {
	mirrors := map[string]string{} // by the suite's suffix
	for line := range strings.Lines(targets) {
		fields := strings.SplitN(strings.TrimSpace(line), "|", 3)
		if len(fields) != 3 || fields[0] != "Debian" && fields[0] != "Debian-Security" {
			continue
		}
		u, err := url.Parse(fields[2])
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.User != nil {
			continue
		}
		suffix := ""
		if i := strings.Index(fields[1], "-"); i >= 0 {
			suffix = fields[1][i:]
		}
		if mirrors[suffix] == "" {
			mirrors[suffix] = strings.TrimSuffix(fields[2], "/")
		}
	}
	if mirrors[""] == "" {
		return nil
	}
	var lines []string
	for _, suffix := range []string{"", "-updates", "-security"} {
		if mirror := mirrors[suffix]; mirror != "" {
			lines = append(lines, fmt.Sprintf("deb %s %s%s main", mirror, suite, suffix))
		}
	}
	return lines
}

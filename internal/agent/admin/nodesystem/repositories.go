package nodesystem

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// Repositories implements api.SystemPackages.
func (s *System) Repositories() ([]api.RepositoryFile, error) {
	const dir = "/etc/apt/sources.list.d"
	entries, err := os.ReadDir(s.path(dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list repositories: %w", err)
	}
	names := []string{"/etc/apt/sources.list"}
	for _, e := range entries {
		names = append(names, filepath.Join(dir, e.Name()))
	}
	parsers := map[string]func(string) ([]api.Repository, error){".list": parseList, ".sources": parseSources}
	credentials := regexp.MustCompile(`://[^/\s]*@`)
	var out []api.RepositoryFile
	for _, name := range names {
		ext := filepath.Ext(name)
		if parsers[ext] == nil {
			continue
		}
		data, err := os.ReadFile(s.path(name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		text := credentials.ReplaceAllString(string(data), "://")
		sum := sha256.Sum256([]byte(text))
		f := api.RepositoryFile{Path: name, Type: ext[1:], Digest: sum[:]}
		if err == nil {
			f.Repositories, err = parsers[ext](text)
		}
		if err != nil {
			f.Error = err.Error()
		}
		out = append(out, f)
	}
	return out, nil
}

// parseList reads the one-line format of sources.list(5), in which a commented entry is disabled.
func parseList(text string) ([]api.Repository, error) {
	entry := regexp.MustCompile(
		`^(#\s*)?(deb|deb-src)\s+(?:\[[^\]]*\]\s+)?(cdrom:\[.*\]\S*|\S+:\S+)\s+([^\s#]+)([^#]*)`,
	)
	var out []api.Repository
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		switch m := entry.FindStringSubmatch(line); {
		case m != nil:
			out = append(out, api.Repository{
				Enabled: m[1] == "", Types: []string{m[2]}, URIs: []string{m[3]}, Suites: []string{m[4]},
				Components: strings.Fields(m[5]),
			})
		case line != "" && line[0] != '#':
			return nil, fmt.Errorf("line %d: expected a type, a URI and a suite", i+1)
		}
	}
	return out, nil
}

// parseSources reads the deb822 format of sources.list(5).
func parseSources(text string) ([]api.Repository, error) {
	var out []api.Repository
	for i, f := range paragraphs(text, ":") {
		if f["types"] == "" || f["uris"] == "" || f["suites"] == "" {
			return nil, fmt.Errorf("entry %d: expected Types, URIs and Suites", i+1)
		}
		out = append(out, api.Repository{
			Enabled: !strings.EqualFold(f["enabled"], "no") && !strings.EqualFold(f["enabled"], "false"),
			Types:   strings.Fields(f["types"]), URIs: strings.Fields(f["uris"]), Suites: strings.Fields(f["suites"]),
			Components: strings.Fields(f["components"]),
		})
	}
	return out, nil
}

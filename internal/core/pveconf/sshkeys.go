package pveconf

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sshkeys"
)

// CleanSSHKeys checks a new value of sshkeys and returns the value to store. A clean value keeps its encoding, because
// clients compare it with what they sent. [Validate] checks only the encoding, so that stored values stay readable.
func CleanSSHKeys(value string) (string, error) {
	value = strings.TrimSpace(value)
	if err := Validate("sshkeys", value); err != nil {
		return "", err
	}
	text, err := sshkeys.Clean(decodeText(value))
	switch {
	case err != nil:
		return "", model.Invalidf("sshkeys", "%v", err)
	case text == decodeText(value):
		return value, nil
	}
	return sshkeys.Encode(text), nil
}

// SSHKeyProblems returns an error for each invalid value of sshkeys in the configuration, its pending changes and its
// snapshots. The error for a private key matches sshkeys.ErrPrivate.
func (g *Guest) SSHKeyProblems() (problems []error) {
	check := func(where, value string) {
		if _, err := sshkeys.Clean(decodeText(value)); err != nil {
			problems = append(problems, fmt.Errorf("sshkeys%s: %w", where, err))
		}
	}
	check("", g.value("sshkeys", ""))
	for _, s := range g.sections {
		for line := range strings.Lines(s.Text) {
			if value, ok := strings.CutPrefix(line, "sshkeys:"); ok {
				check(" in section ["+s.Name+"]", value)
			}
		}
	}
	return problems
}

// CleanSSHKeyLines applies [CleanSSHKeys] to all sections of a guest's file, except to the values that old already has.
func CleanSSHKeyLines(old, file []byte) ([]byte, error) {
	stored := map[string]bool{}
	for line := range strings.Lines(string(old)) {
		if value, ok := strings.CutPrefix(line, "sshkeys:"); ok {
			stored[strings.TrimSpace(value)] = true
		}
	}
	lines := strings.SplitAfter(string(file), "\n")
	for i, line := range lines {
		value, ok := strings.CutPrefix(line, "sshkeys:")
		if value = strings.TrimSpace(value); !ok || stored[value] {
			continue
		}
		clean, err := CleanSSHKeys(value)
		if err != nil {
			return nil, atLine(err, "sshkeys", i+1)
		}
		if clean != value {
			lines[i] = "sshkeys: " + clean + "\n"
		}
	}
	return []byte(strings.Join(lines, "")), nil
}

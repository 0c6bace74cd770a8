package nodesystem

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
)

const zoneDir = "/usr/share/zoneinfo/"

// zone reads the time zone each time, because time.Local does not follow changes. The default is UTC, as in libc.
func (s *System) zone() *time.Location {
	// /etc/localtime may be a copy instead of a link; /etc/timezone then has the name
	link, _ := os.Readlink(s.path("etc/localtime"))
	_, name, ok := strings.Cut(link, "zoneinfo/")
	if !ok {
		text, _ := os.ReadFile(s.path("etc/timezone"))
		name = strings.TrimSpace(string(text))
	}
	if zone, err := s.loadZone(name); err == nil {
		return zone
	}
	return time.UTC
}

func (s *System) loadZone(name string) (*time.Location, error) {
	// Requiring a capital letter excludes "localtime", which links back to /etc/localtime.
	if !regexp.MustCompile(`^[A-Z][\w+-]*(/[\w+-]+)*$`).MatchString(name) {
		return nil, fs.ErrInvalid
	}
	data, err := os.ReadFile(s.path(zoneDir + name))
	if err != nil {
		return nil, err
	}
	return time.LoadLocationFromTZData(name, data)
}

// Time implements api.SystemSettings.
func (s *System) Time() (api.NodeTime, error) {
	now := time.Now().In(s.zone())
	_, offset := now.Zone()
	out := api.NodeTime{Time: now.Unix(), LocalTime: now.Unix() + int64(offset), TimeZone: now.Location().String()}
	var t unix.Timex // without modes, the call only reads
	if state, err := unix.Adjtimex(&t); err == nil && state != unix.TIME_ERROR && t.Status&unix.STA_UNSYNC == 0 {
		out.Synchronized = 1
	}
	return out, nil
}

// SetTimeZone implements api.SystemSettings. It does not use timedatectl, which requires D-Bus.
func (s *System) SetTimeZone(name string) error {
	if _, err := s.loadZone(name); err != nil {
		return model.Invalidf("timezone", "unknown time zone %q; use a name from %s, such as Asia/Jakarta",
			name, zoneDir)
	}
	s.files.Lock()
	defer s.files.Unlock()
	next := s.path("etc/.localtime-sauh")
	_ = os.Remove(next) // left by a crash, if it exists
	err := os.Symlink(zoneDir+name, next)
	if err == nil {
		err = os.Rename(next, s.path("etc/localtime"))
	}
	if err != nil {
		return fmt.Errorf("set the time zone: %w", err)
	}
	if _, err := os.Stat(s.path("etc/timezone")); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return sys.WritePublicFile(s.path("etc/timezone"), []byte(name+"\n"))
}

// Hosts implements api.SystemSettings.
func (s *System) Hosts() (text, digest string, err error) {
	data, err := os.ReadFile(s.path("etc/hosts"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", "", fmt.Errorf("read the hosts file: %w", err)
	}
	return string(data), pveconf.Digest(data), nil
}

// SetHosts implements api.SystemSettings.
func (s *System) SetHosts(text, digest string) error {
	text = strings.TrimSuffix(strings.ReplaceAll(text, "\r\n", "\n"), "\n") + "\n"
	if err := checkHosts(text); err != nil {
		return err
	}
	s.files.Lock()
	defer s.files.Unlock()
	old, _, err := s.Hosts()
	if err != nil {
		return err
	}
	if err := pveconf.CheckDigest([]byte(old), digest); err != nil {
		return err
	}
	if target, err := os.Readlink(s.path("etc/hosts")); err == nil {
		return fmt.Errorf(
			"/etc/hosts is a symbolic link to %s; edit that file, or replace the link with a regular file", target,
		)
	}
	return sys.WritePublicFile(s.path("etc/hosts"), []byte(text))
}

func checkHosts(text string) error {
	hostName := regexp.MustCompile(`^\w[\w.-]*$`)
	for i, line := range strings.Split(text, "\n") {
		entry, _, _ := strings.Cut(line, "#")
		words := strings.Fields(entry)
		if len(words) == 0 {
			continue
		}
		if _, err := netip.ParseAddr(words[0]); err != nil || len(words) == 1 {
			return model.Invalidf("data", "line %d: expected an IP address and host names, such as \"192.0.2.10 nas\"",
				i+1)
		}
		for _, name := range words[1:] {
			if !hostName.MatchString(name) {
				return model.Invalidf("data", "line %d: invalid host name %q; use letters, digits, '-' and '.'",
					i+1, name)
			}
		}
	}
	return nil
}

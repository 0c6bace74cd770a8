package command

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/api"
)

// Setting is a flag that corresponds to a key in a configuration file.
type Setting struct {
	Flag, Key, Help string
	Bool            bool // a flag that is 1 or 0 in the file
}

// Settings holds the flags of a command that creates or changes an entry of a configuration file.
type Settings struct {
	list  []Setting
	texts map[string]*string
	flags map[string]*bool
	// Delete and Digest are the values of the flags that [Settings.WithEditFlags] adds.
	Delete []string
	Digest string
}

// SettingFlags adds a flag to f for each setting.
func SettingFlags(f *pflag.FlagSet, list ...Setting) *Settings {
	s := &Settings{list: list, texts: map[string]*string{}, flags: map[string]*bool{}}
	for _, o := range list {
		if o.Bool {
			s.flags[o.Key] = f.Bool(o.Flag, false, o.Help)
		} else {
			s.texts[o.Key] = f.String(o.Flag, "", o.Help)
		}
	}
	return s
}

// WithEditFlags adds --delete and --digest, for commands that change an existing entry.
func (s *Settings) WithEditFlags(f *pflag.FlagSet) *Settings {
	f.StringSliceVar(&s.Delete, "delete", nil, "comma-separated list of settings to reset to their defaults")
	f.StringVar(&s.Digest, "digest", "", "reject the change if the file's current digest differs")
	return s
}

// Values returns the settings that the command line sets, by key.
func (s *Settings) Values(f *pflag.FlagSet) map[string]string {
	out := map[string]string{}
	for _, o := range s.list {
		switch {
		case !f.Changed(o.Flag):
		case o.Bool && *s.flags[o.Key]:
			out[o.Key] = "1"
		case o.Bool:
			out[o.Key] = "0"
		default:
			out[o.Key] = *s.texts[o.Key]
		}
	}
	return out
}

// Edit returns the change that the command line requests, or a usage error if it requests none.
func (s *Settings) Edit(cmd *cobra.Command) (api.Edit, error) {
	e := api.Edit{Set: s.Values(cmd.Flags()), Digest: s.Digest}
	for _, word := range s.Delete {
		key := word
		for _, o := range s.list {
			if o.Flag == word {
				key = o.Key
			}
		}
		e.Delete = append(e.Delete, key)
	}
	if len(e.Set)+len(e.Delete) == 0 {
		return e, UsageError(cmd, "nothing to change: specify a setting, such as --%s, or --delete", s.list[0].Flag)
	}
	return e, nil
}

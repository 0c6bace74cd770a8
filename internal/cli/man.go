package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/cli/pve"
)

func manCommand(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "man DIR", Short: "Generate manual pages, such as sauh(1) and sauh-vm(1)",
		Example: "  sauh man /usr/local/share/man/man1\n  man sauh-vm", Args: command.Args("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return fmt.Errorf("create manual page directory: %w", err)
			}
			pages := 0
			for _, noun := range append([]*cobra.Command{cmd.Root()}, cmd.Root().Commands()...) {
				if !hasPage(noun) {
					continue
				}
				name := strings.ReplaceAll(noun.CommandPath(), " ", "-")
				page, err := manPage(noun, env.Version.Version)
				if err == nil {
					err = os.WriteFile(filepath.Join(args[0], name+".1"), []byte(page), 0o644)
				}
				if err != nil {
					return fmt.Errorf("write manual page: %w", err)
				}
				pages++
			}
			env.Say("%s written to %s", output.Plural(pages, "page"), args[0])
			return nil
		},
	}
}

// hasPage reports whether a top-level command gets a manual page. Hidden commands do not, except for the Proxmox
// VE-compatible ones, which are only hidden from the command list.
func hasPage(noun *cobra.Command) bool {
	return !noun.Hidden && noun.Name() != "help" || slices.Contains(pve.Programs(), noun.Name())
}

// exitStatuses is shown in sauh(1) and in 'sauh --help'.
const exitStatuses = `0    success, or --watch or 'sauh event' was stopped with Ctrl-C
1    the command failed or was rejected; the reason is printed to standard error
2, 3 'sauh doctor' found warnings (2) or errors (3)
130  interrupted with Ctrl-C
'sauh vm agent VMID exec' and 'sauh ct exec' return the exit status of the command in the guest.`

// manPage returns the page of a top-level command, which includes all commands below it, or the page of the root
// command, which refers to the others.
func manPage(noun *cobra.Command, version string) (string, error) {
	page, err := renderMan(noun, version)
	if err != nil || !noun.HasParent() {
		return page, err
	}
	page, seeAlso, _ := strings.Cut(page, manSeeAlso)
	sections, err := manSubsections(noun)
	if sections != "" {
		page += ".SH COMMANDS\n" + sections
	}
	return page + manSeeAlso + seeAlso, err
}

// manSeeAlso begins the last section of a rendered page.
const manSeeAlso = ".SH SEE ALSO\n"

// manSubsections describes each runnable command below cmd. Cobra renders one page per command, so the body of each
// page becomes a subsection.
func manSubsections(cmd *cobra.Command) (string, error) {
	var b strings.Builder
	for _, sub := range cmd.Commands() {
		if sub.Hidden {
			continue
		}
		if !sub.HasSubCommands() || sub.Use != sub.Name() {
			page, err := renderMan(sub, "")
			if err != nil {
				return "", err
			}
			_, body, _ := strings.Cut(page, ".SH DESCRIPTION\n")
			body, _, _ = strings.Cut(body, manSeeAlso)
			fmt.Fprintf(&b, ".SS %s\n%s", sub.UseLine(), manHeading.ReplaceAllString(body, ".PP"))
		}
		below, err := manSubsections(sub)
		if err != nil {
			return "", err
		}
		b.WriteString(below)
	}
	return b.String(), nil
}

// renderMan renders the page of one command. Cobra reads help texts as Markdown, so it is given an escaped copy.
func renderMan(cmd *cobra.Command, version string) (string, error) {
	long := cmd.Long
	if !strings.HasPrefix(long, cmd.Short+".") {
		long = cmd.Short + ".\n\n" + long
	}
	long = strings.Replace(long, exitStatuses, "  "+strings.ReplaceAll(exitStatuses, "\n", "\n  "), 1)
	page := &cobra.Command{
		Use: cmd.Use, Short: escapeMarkdown(cmd.Short), Long: markdown(long), Example: cmd.Example,
		DisableAutoGenTag: true,
	}
	if cmd.HasSubCommands() && cmd.Use == cmd.Name() {
		page.Use += " COMMAND"
	}
	cmd.NonInheritedFlags().VisitAll(func(f *pflag.Flag) {
		escaped := *f
		escaped.Usage = escapeMarkdown(f.Usage)
		page.Flags().AddFlag(&escaped)
	})
	page.InitDefaultHelpFlag()
	page.Flags().Lookup("help").Hidden = true
	if cmd.HasParent() { // the copy needs a parent for its full path
		name := map[string]string{cobra.CommandDisplayNameAnnotation: cmd.Parent().CommandPath()}
		(&cobra.Command{Annotations: name}).AddCommand(page)
	} else {
		page.Long += "\n\n# COMMANDS\n"
		for _, sub := range cmd.Commands() {
			if hasPage(sub) {
				page.Long += fmt.Sprintf("**sauh-%s**(1)\n: %s\n\n", sub.Name(), escapeMarkdown(sub.Short))
			}
		}
	}
	var b strings.Builder
	err := doc.GenMan(page, &doc.GenManHeader{Source: "Sauh " + version, Manual: "Sauh"}, &b)
	return b.String(), err
}

var (
	manHeading     = regexp.MustCompile(`(?m)^\.SH .*$`)
	markdownSyntax = regexp.MustCompile("[\\\\`*_<>\\[\\]#|~&]")
	// helpBlock matches a run of indented lines, or any other single line.
	helpBlock = regexp.MustCompile(`(?m)(?:^ .*\n?)+|^.+`)
)

func escapeMarkdown(s string) string { return markdownSyntax.ReplaceAllString(s, `\$0`) }

// markdown converts a help text to Markdown. Indented lines keep their layout.
func markdown(text string) string {
	return helpBlock.ReplaceAllStringFunc(text, func(block string) string {
		if strings.HasPrefix(block, " ") {
			return "\n```\n" + strings.TrimSuffix(block, "\n") + "\n```\n\n"
		}
		return escapeMarkdown(block)
	})
}

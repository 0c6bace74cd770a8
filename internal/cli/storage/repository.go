package storage

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

func repositoryType() storageType {
	return storageType{
		"Add a repository for incremental, encrypted backups",
		"The repository is created, or opened if it exists. Backups cannot be restored without its password, so\n" +
			"keep a copy outside the cluster. Secrets without a file are prompted for, or read line by line from\n" +
			"standard input: first the password, then the secret key or the SSH password.\n\n" +
			"A directory that is not shared becomes a separate repository on each node. The S3 bucket must exist.\n" +
			"Without --host-key, the command shows the fingerprint of the SFTP server for you to compare.",
		"sauh storage add kopia backups --path /mnt/nas/backups --shared --mountpoint /mnt/nas\n" +
			"  sauh storage add kopia offsite --backend s3 --endpoint s3.example.com --bucket backups --access-key " +
			"AKIA123\n" +
			"  sauh storage add kopia vault --backend sftp --server 10.0.0.9 --username backup --path " +
			"/srv/backups \\\n" +
			"    --ssh-key-file id_ed25519 --host-key SHA256:tEx4mpl3",
		append([]storageFlag{
			{name: "backend", help: "dir (default), s3 or sftp"},
			{name: "path", help: "dir and sftp: directory of the repository; created if it is missing"},
			{name: "shared", help: "dir: the directory is shared by all nodes", isBool: true},
			{name: "mountpoint", key: "is_mountpoint", help: "dir: yes or a mount point that must be mounted"},
			{name: "endpoint", help: "s3: host and optional port"},
			{name: "bucket", help: "s3: name of the bucket"},
			{name: "prefix", help: "s3: directory in the bucket"},
			{name: "region", help: "s3: region"},
			{name: "access-key", help: "s3: ID of the access key"},
			{name: "tls", help: "s3: 0 to use plain HTTP (default: 1)"},
			{name: "server", help: "sftp: server name or address"},
			{name: "port", help: "sftp: port (default: 22)"},
			{name: "username", help: "sftp: user on the server"},
			{name: "host-key", help: hostKeyHelp},
		}, retentionFlags()...),
	}
}

const hostKeyHelp = "sftp: the server's public key, its SHA256 fingerprint, or a file with the key"

func retentionFlags() []storageFlag {
	return []storageFlag{
		{name: "prune-backups", help: "retention of backups, such as keep-last=3,keep-weekly=4 (default: keep all)"},
		{name: "max-protected-backups", help: "limit of protected backups per guest, or -1 for none"},
	}
}

// repositoryFiles returns the options of a repository whose values are read from files, so that no secret appears on
// the command line.
func repositoryFiles() []storageFlag {
	return []storageFlag{
		{name: "password-file", key: "password", help: "`file` with the repository's password; - for standard input"},
		{name: "secret-key-file", key: "secret-key", help: "s3: `file` with the secret of the access key"},
		{name: "ca-cert", key: "ca-cert", help: "s3: `file` with the PEM certificate to trust instead of the system's"},
		{name: "ssh-key-file", key: "ssh-key", help: "sftp: `file` with the user's private key"},
		{name: "ssh-password-file", key: "ssh-password", help: "sftp: `file` with the user's password"},
	}
}

// readRepositoryFiles adds the content of the files that cmd names to params.
func readRepositoryFiles(env *command.Env, cmd *cobra.Command, params map[string]string) error {
	for _, f := range repositoryFiles() {
		flag := cmd.Flags().Lookup(f.name)
		if !flag.Changed {
			continue
		}
		var err error
		if path := flag.Value.String(); path == "-" && f.key != "ssh-key" && f.key != "ca-cert" {
			params[f.key], err = env.ReadSecret(f.key)
		} else {
			params[f.key], err = env.ReadText(path)
		}
		if err != nil {
			return fmt.Errorf("--%s: %w", f.name, err)
		}
	}
	if _, err := os.Stat(params["host-key"]); err == nil {
		params["host-key"], err = command.ReadPublicKeys("--host-key", params["host-key"])
		return err
	}
	return nil
}

const newPasswordFlag = "new-password-file"

// readNewPassword adds the new password of a repository to params, if cmd names one.
func readNewPassword(env *command.Env, cmd *cobra.Command, params map[string]string) (err error) {
	switch flag := cmd.Flags().Lookup(newPasswordFlag); {
	case !flag.Changed:
	case flag.Value.String() == "-":
		params["new-password"], err = env.ReadNewPassword()
	default:
		params["new-password"], err = env.ReadText(flag.Value.String())
	}
	if err != nil {
		return fmt.Errorf("--%s: %w", newPasswordFlag, err)
	}
	return nil
}

// AskRepositorySecrets reads from standard input the secrets that a new repository needs and that are not in params.
func AskRepositorySecrets(env *command.Env, params map[string]string) (err error) {
	if _, given := params["password"]; !given {
		if params["password"], err = env.ReadConfirmedSecret("repository password"); err != nil {
			return err
		}
	}
	switch {
	case params["backend"] == "s3" && params["secret-key"] == "":
		params["secret-key"], err = env.ReadSecret("secret key")
	case params["backend"] == "sftp" && params["ssh-key"]+params["ssh-password"] == "":
		params["ssh-password"], err = env.ReadSecret("SSH password")
	}
	return err
}

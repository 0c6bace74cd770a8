// Package command holds what all commands share: the environment with its streams and API client, task following,
// prompts, argument checks and the --output flag.
//
// It contains no commands and imports no package that does. Start reading at [Env].
package command

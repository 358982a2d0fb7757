package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

const (
	modulePath = "github.com/rabbitladder/ladder"
	version    = "v0.999.0" // no real release has it, so no cache or proxy does
)

// TestFaultLongInstall tries a release and then makes it, in a copy of the repository. It installs
// both with the variables that the script prints.
func TestFaultLongInstall(t *testing.T) {
	testserver.Slow(t)
	clone, origin := releasable(t)
	commit, before := shell(t, clone, "git rev-parse HEAD"), stateOf(t, clone)

	tried := shell(t, clone, `scripts/release "$@"`, version, t.TempDir())
	require.Equal(t, before, stateOf(t, clone), "a trial changes nothing")

	made := shell(t, clone, `scripts/release "$@"`, version)
	assert.Empty(t, shell(t, clone, "git status --porcelain"))
	first, second, _ := strings.Cut(printed(t, made, "git push"), "\n")
	shell(t, clone, first)
	assert.Equal(t, version, shell(t, origin, "git tag"), "GitHub starts no workflow for a push of more than three tags")
	shell(t, clone, second)
	tags := []string{version}
	for _, module := range []string{"cmd/ladder", "ladderotel", "ladderui", "ladderwatermill", "timer"} {
		tags = append(tags, module+"/"+version)
	}
	assert.ElementsMatch(t, tags, strings.Fields(shell(t, origin, "git tag")))
	assert.Equal(t, commit, shell(t, origin, "git rev-parse "+version))
	assert.Equal(t, "1\t0\tinternal/test/compat/released", shell(t, origin, "git diff --numstat "+commit+" trunk"))
	assert.Equal(t, commit, shell(t, origin, "git show trunk:internal/test/compat/released | tail -n 1"))
	refused(t, clone, "exists already", version)

	cache := filepath.Join(stableDir(t), "modules")
	fromProxy := install(t, printed(t, tried, "export"), cache)
	fromGit := install(t, strings.ReplaceAll(printed(t, made, "export"), clone, origin), cache)
	assert.Equal(t, fromProxy, fromGit, "the trial has the checksums of the release")
	assert.NoDirExists(t, filepath.Join(shell(t, clone, "go env GOMODCACHE"), modulePath+"@"+version))
}

// TestFaultInstallFromAClone follows the README and docs/install.md in a module beside a clone.
func TestFaultInstallFromAClone(t *testing.T) {
	testserver.Slow(t)
	for document, example := range map[string]string{"README.md": "delay", "docs/install.md": "timers"} {
		parent := t.TempDir()
		shell(t, root, `ln -s "$PWD" "$1/ladder"; mkdir "$1/shop"; cp "examples/$2/main.go" "$1/shop"`, parent, example)
		shell(t, filepath.Join(parent, "shop"), `
			export GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)"
			go mod init shop
		`+printed(t, read(t, document), "go mod edit")+"\ngo mod tidy; go build .")
	}
}

func TestFaultReleaseIsRefused(t *testing.T) {
	testserver.Slow(t)
	clone, _ := releasable(t)
	refused(t, clone, "is no version", "1.0")
	refused(t, clone, "usage", version, "")
	refused(t, clone, "has no section", "v0.998.0")
	shell(t, clone, "git tag timer/"+version)
	refused(t, clone, "exists already", version)
	refused(t, clone, "exists already", version, t.TempDir())
	shell(t, clone, "git tag --delete timer/"+version+"; echo 'not published yet' >>CHANGELOG.md")
	refused(t, clone, "commit or remove your changes", version)
	shell(t, clone, "git commit --all --message Change")
	refused(t, clone, "there is no release", version)
	shell(t, clone, "git checkout --detach HEAD~")
	refused(t, clone, "check out a branch", version)
}

// stableDir returns an empty directory that has the same path in each run, because the build cache
// knows dependencies by their path. If another run has that directory, it returns a random one.
func stableDir(t *testing.T) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	dir := filepath.Join(cache, "ladder-install")
	if err != nil || os.Mkdir(dir, 0o700) != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { assert.NoError(t, os.RemoveAll(dir)) })
	return dir
}

// releasable returns a new repository with the files of this checkout, and its empty origin. Its
// documents are ready for the release.
func releasable(t *testing.T) (clone, origin string) {
	t.Helper()
	clone, origin = t.TempDir(), t.TempDir()
	t.Setenv("TMPDIR", t.TempDir())
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	t.Setenv("GOGC", "400") // saves the compiler time
	t.Setenv("GIT_ALLOW_PROTOCOL", "file")
	// Dependencies come from the user's module cache if they are there.
	t.Setenv("GOPROXY", shell(t, root, `echo "file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)"`))
	shell(t, origin, "git init --bare")
	shell(t, clone, `
		git init --initial-branch trunk
		git config user.name test
		git config user.email test@localhost
		git remote add origin "$1"
		git --work-tree "$2" add --all
		git checkout -- .
		git show :CHANGELOG.md | grep -v 'not published yet' >CHANGELOG.md
		echo "## [${3#v}]" >>CHANGELOG.md
		git commit --all --message Prepare`, origin, shell(t, root, "pwd"), version)
	return clone, origin
}

// install builds the README's program, a service with timers and the command outside the checkout.
// It returns the checksums of their modules.
func install(t *testing.T, exports, cache string) (sums string) {
	t.Helper()
	for _, found := range regexp.MustCompile(`(\w+)=`).FindAllStringSubmatch(exports, -1) {
		assert.Contains(t, read(t, "CONTRIBUTING.md"), "`"+found[1]+"`")
	}
	service := t.TempDir()
	// Each installation has its empty module cache at the same path, so that Go compiles only once.
	require.Contains(t, exports, "GOMODCACHE=$(mktemp -d)")
	exports = strings.Replace(exports, "$(mktemp -d)", `"$1"`, 1)
	user := func(script string) string { return shell(t, service, exports+"\n"+script, cache) }
	defer shell(t, service, `GOMODCACHE="$1" go clean -modcache`, cache)

	program := regexp.MustCompile("(?s)```go\n(package main\n.*?)```").FindStringSubmatch(read(t, "README.md"))
	require.NotNil(t, program)
	require.NoError(t, os.WriteFile(filepath.Join(service, "main.go"), []byte(program[1]), 0o600))
	user("go mod init example.com/shop; go get " + modulePath + "@" + version + "; go build .; go mod tidy; go build .")

	require.NoError(t, os.WriteFile(filepath.Join(service, "main.go"), []byte(read(t, "examples/timers/main.go")), 0o600))
	user("go get " + modulePath + "/{timer,ladderotel,ladderui,ladderwatermill}@" + version)
	needed, sums := user("go list -m all"), user("cat go.sum")
	user("go mod tidy; go build .")
	// Our tests start containers. Those who import the library must get nothing of that.
	require.NotRegexp(t, "docker|moby|testcontainers", needed+user(`ls "$GOMODCACHE"/cache/download/*`))

	user(`GOBIN="$PWD" go install ` + modulePath + "/cmd/ladder@" + version)
	assert.Contains(t, user("./ladder --version"), version)
	return sums
}

// refused checks that the script fails for a reason, and changes nothing.
func refused(t *testing.T, clone, reason string, arguments ...string) {
	t.Helper()
	before := stateOf(t, clone)
	assert.Contains(t, shell(t, clone, `! scripts/release "$@"`, arguments...), reason)
	assert.Equal(t, before, stateOf(t, clone))
}

func stateOf(t *testing.T, repository string) string {
	t.Helper()
	return shell(t, repository, "git show-ref --head; git status --porcelain")
}

// printed returns the lines of the script's output that call a command.
func printed(t *testing.T, output, command string) string {
	t.Helper()
	lines := regexp.MustCompile(`(?m)^ +`+command+` .*$`).FindAllString(output, -1)
	require.NotEmpty(t, lines, output)
	return strings.Join(lines, "\n")
}

// shell runs a script that must succeed, and returns its output.
func shell(t *testing.T, directory, script string, arguments ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", append([]string{"-euo", "pipefail", "-c", script, "bash"}, arguments...)...)
	cmd.Dir = directory
	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s\n%s", script, output)
	return strings.TrimSpace(string(output))
}

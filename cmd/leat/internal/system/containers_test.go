package system

import (
	"encoding/json"
	"maps"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"
	yaml "go.yaml.in/yaml/v4"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// image holds the ENV, ENTRYPOINT, CMD and HEALTHCHECK instructions of the Dockerfile's last stage.
type image struct {
	env                    map[string]string
	entrypoint, cmd, check []string
}

func readImage(t *testing.T) image {
	t.Helper()
	text := strings.ReplaceAll(clitest.ReadFiles(t, []string{"../../../../Dockerfile"})["../../../../Dockerfile"], "\\\n", "")
	i := image{env: map[string]string{}}
	for line := range strings.Lines(text[strings.LastIndex(text, "\nFROM "):]) {
		instruction, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch instruction {
		case "ENV":
			for setting := range strings.FieldsSeq(rest) {
				name, value, _ := strings.Cut(setting, "=")
				i.env[name] = value
			}
		case "ENTRYPOINT":
			require.NoError(t, json.Unmarshal([]byte(rest), &i.entrypoint))
		case "CMD":
			require.NoError(t, json.Unmarshal([]byte(rest), &i.cmd))
		case "HEALTHCHECK":
			_, command, _ := strings.Cut(rest, " CMD ")
			require.NoError(t, json.Unmarshal([]byte(command), &i.check))
		}
	}
	return i
}

// composition holds the parts of compose.yaml that refer to files, volumes, services or configs.
type composition struct {
	Services map[string]struct {
		Image          string
		Environment    map[string]string
		Ports, Volumes []string
		Entrypoint     []string
		WorkingDir     string         `yaml:"working_dir"`
		DependsOn      map[string]any `yaml:"depends_on"`
		Configs        []struct{ Source string }
	}
	Volumes map[string]any
	Configs map[string]struct{ Content string }
}

// check refuses names of files, volumes, services and configs that do not exist. It returns the files that
// are mounted, and their folders.
func (c composition) check(t *testing.T) (mounted map[string]bool) {
	t.Helper()
	mounted = map[string]bool{}
	for name, service := range c.Services {
		for _, volume := range service.Volumes {
			parts := strings.Split(volume, ":")
			if strings.HasPrefix(parts[0], "./") {
				require.FileExists(t, filepath.Join("../../../..", parts[0]), name)
				mounted[parts[1]], mounted[path.Dir(parts[1])] = true, true
			} else {
				require.Contains(t, c.Volumes, parts[0], name)
			}
		}
		for other := range service.DependsOn {
			require.Contains(t, c.Services, other, name)
		}
		for _, config := range service.Configs {
			require.Contains(t, c.Configs, config.Source, name)
		}
	}
	for _, config := range c.Configs {
		for _, address := range regexp.MustCompile(`http://([\w-]+):`).FindAllStringSubmatch(config.Content, -1) {
			require.Contains(t, c.Services, address[1])
		}
		for _, folder := range regexp.MustCompile(`path: ([\w/]+)`).FindAllStringSubmatch(config.Content, -1) {
			require.Contains(t, mounted, folder[1])
		}
	}
	return mounted
}

// docker is a shell function that stands in for Docker. It runs a command with a service's environment, read from a
// file named after the service.
const docker = `docker() {
	case "$*" in
	"compose up --wait") return ;;
	"compose exec -T "*) shift 3 ;;
	"compose exec "*) shift 2 ;;
	*) echo "the test does not know docker $*" >&2; return 1 ;;
	esac
	service=$1
	shift
	env -i $(cat "$service") "$@"
}
`

// The brokers of compose.yaml run with exactly the settings of their containers, except for addresses, paths and the
// database. The commands in docs/operations/deployment.md work, and Prometheus finds the metrics.
func TestContainers(t *testing.T) {
	t.Parallel()
	const page, scrapes = "../../../../docs/operations/deployment.md", "../../../../docs/monitoring/prometheus.yml"
	texts := clitest.ReadFiles(t, []string{"../../../../compose.yaml", page, scrapes})
	var compose composition
	require.NoError(t, yaml.Unmarshal([]byte(texts["../../../../compose.yaml"]), &compose))
	mounted := compose.check(t)

	image, work := readImage(t), t.TempDir()
	require.NoError(t, os.Symlink(clitest.Program(t), filepath.Join(work, image.entrypoint[0])))
	_, database := dbtest.NewURL(t)
	brokers, settings := map[string]*process{}, map[string]map[string]string{}
	for name, service := range compose.Services {
		if service.Image != "leat" {
			continue
		}
		env := maps.Clone(image.env)
		maps.Copy(env, service.Environment)
		inside, err := url.Parse(env["LEAT_DATABASE_URL"])
		require.NoError(t, err)
		require.Equal(t, compose.Services[inside.Host].Environment["POSTGRES_USER"], inside.User.Username())
		require.Equal(t, env["LEAT_LISTEN"], "0.0.0.0:"+service.Ports[0][strings.LastIndex(service.Ports[0], ":")+1:])
		volume, folder, _ := strings.Cut(service.Volumes[0], ":")
		require.Equal(t, folder, path.Dir(env["LEAT_TOKEN_FILE"]))

		env["LEAT_TOKEN_FILE"] = filepath.Join(work, volume, path.Base(env["LEAT_TOKEN_FILE"]))
		env["LEAT_DATABASE_URL"], env["LEAT_LISTEN"], env["LEAT_METRICS_LISTEN"] = database, "0.0.0.0:0", "0.0.0.0:0"
		brokers[name] = clitest.Start(t, clitest.Program(t), variables(env), append(image.entrypoint[1:], image.cmd...)...)
		settings[name] = env
	}
	require.Len(t, brokers, 2)

	// The health check succeeds.
	for name, broker := range brokers {
		broker.URL = strings.Replace(broker.AwaitLine("leat is serving")["url"].(string), "[::]", "127.0.0.1", 1)
		env := settings[name]
		env["LEAT_URL"], env["PATH"] = broker.URL, work
		require.NoError(t, os.WriteFile(filepath.Join(work, name), []byte(strings.Join(variables(env), "\n")), 0o600))
		require.Eventually(t, func() bool {
			check := exec.CommandContext(t.Context(), filepath.Join(work, image.check[0]), image.check[1:]...)
			check.Env = variables(env)
			return check.Run() == nil
		}, timeout, 100*time.Millisecond)
		require.NotContains(t, broker.Log(), "nothing reads these environment variables")
	}

	// Run the first two "sh not-run" code blocks under Docker Compose in docs/operations/deployment.md.
	_, section, _ := strings.Cut(texts[page], "\n### Docker Compose\n")
	blocks := regexp.MustCompile("(?s)```sh not-run\n(.*?)```").FindAllStringSubmatch(section, 2)
	script := strings.ReplaceAll(blocks[0][1]+blocks[1][1], "127.0.0.1:8080", strings.TrimPrefix(brokers["leat-1"].URL, "http://"))
	shell := exec.CommandContext(t.Context(), "sh", "-euc", docker+script)
	shell.Dir = work
	output, err := shell.CombinedOutput()
	require.NoError(t, err, "%s", output)
	require.Contains(t, string(output), "4711")
	require.Contains(t, string(output), `"name":"orders"`)
	forConsole := regexp.MustCompile(`leat_[\w-]+`).Find(output)
	clitest.WriteFile(t, filepath.Join(work, "ann"), string(forConsole))
	require.Contains(t, brokers["leat-2"].Leat("user", "list", "--token-file", filepath.Join(work, "ann")), "ann")

	var prometheus struct {
		RuleFiles     []string `yaml:"rule_files"`
		ScrapeConfigs []struct {
			StaticConfigs []struct{ Targets []string } `yaml:"static_configs"`
		} `yaml:"scrape_configs"`
	}
	require.NoError(t, yaml.Unmarshal([]byte(texts[scrapes]), &prometheus))
	require.Contains(t, mounted, "/etc/prometheus/"+prometheus.RuleFiles[0])

	targets := prometheus.ScrapeConfigs[0].StaticConfigs[0].Targets
	require.Len(t, targets, len(brokers))
	for _, target := range targets {
		name, port, err := net.SplitHostPort(target)
		require.NoError(t, err)
		require.Equal(t, "0.0.0.0:"+port, compose.Services[name].Environment["LEAT_METRICS_LISTEN"])
		_, port, err = net.SplitHostPort(brokers[name].AwaitLine("metrics are served without credentials")["address"].(string))
		require.NoError(t, err)
		brokers[name].URL = "http://127.0.0.1:" + port
		require.Contains(t, string(brokers[name].Get("/metrics")), "leat_build_info")
	}
}

// Each installation of compose.yaml draws a password and keeps it. PostgreSQL and the brokers read the same one.
func TestComposePassword(t *testing.T) {
	t.Parallel()
	var compose composition
	require.NoError(t, yaml.Unmarshal([]byte(clitest.ReadFile(t, "../../../../compose.yaml")), &compose))
	drawing, server, broker := compose.Services["password"], compose.Services["postgres"], compose.Services["leat-1"]
	require.NotContains(t, server.Environment, "POSTGRES_HOST_AUTH_METHOD")
	require.Contains(t, server.Volumes, drawing.Volumes[0]+":ro")
	require.Contains(t, broker.Volumes, drawing.Volumes[0]+":ro")
	up := func(volume string) string {
		clitest.RunIn(t, volume, drawing.Entrypoint[0], drawing.Entrypoint[1:]...)
		local := strings.NewReplacer(drawing.WorkingDir, volume).Replace
		config, err := pgconn.ParseConfig(broker.Environment["LEAT_DATABASE_URL"] + "?passfile=" + local(broker.Environment["PGPASSFILE"]))
		require.NoError(t, err)
		require.Equal(t, clitest.ReadFile(t, local(server.Environment["POSTGRES_PASSWORD_FILE"])), config.Password+"\n")
		return config.Password
	}
	volume := t.TempDir()
	first := up(volume)
	require.Len(t, first, 32)
	require.Equal(t, first, up(volume))
	require.NotEqual(t, first, up(t.TempDir()))

	// PostgreSQL's image refuses two passwords, and an installation may have set its own.
	script := strings.ReplaceAll(server.Entrypoint[2], "$$", "$")
	for own, want := range map[string]string{"": "[drawn]", "mine": "[mine]"} {
		require.Contains(t, clitest.RunIn(t, volume, "env", "POSTGRES_PASSWORD="+own, "POSTGRES_PASSWORD_FILE=drawn",
			server.Entrypoint[0], server.Entrypoint[1], script, "sh", "-c", `echo "[$POSTGRES_PASSWORD$POSTGRES_PASSWORD_FILE]"`), want)
	}
}

// variables lists environment variables as exec.Cmd wants them.
func variables(env map[string]string) (list []string) {
	for name, value := range env {
		list = append(list, name+"="+value)
	}
	return list
}

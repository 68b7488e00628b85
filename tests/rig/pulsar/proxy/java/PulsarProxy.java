import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Optional;
import java.util.Properties;
import javax.servlet.Servlet;
import org.apache.pulsar.broker.authentication.AuthenticationProviderToken;
import org.apache.pulsar.broker.authentication.AuthenticationService;
import org.apache.pulsar.broker.authentication.utils.AuthTokenUtils;
import org.apache.pulsar.client.api.Authentication;
import org.apache.pulsar.client.impl.auth.AuthenticationDisabled;
import org.apache.pulsar.client.impl.auth.AuthenticationToken;
import org.apache.pulsar.common.configuration.PulsarConfigurationLoader;
import org.apache.pulsar.proxy.server.ProxyConfiguration;
import org.apache.pulsar.proxy.server.ProxyService;
import org.apache.pulsar.proxy.server.WebServer;
import org.eclipse.jetty.servlet.ServletHolder;

/**
 * Pulsar's proxy on loopback. Its folder, such as {@code west-proxy}, has its {@code ports}
 * and {@code settings}, and lies beside that of its cluster.
 */
public final class PulsarProxy {
    private static final String LOOPBACK = "127.0.0.1";
    /** The brokers know it as {@code Cluster.PROXY}. */
    private static final String ROLE = "proxy";

    private PulsarProxy() {}

    public static void main(String[] argv) throws Exception {
        Path dir = Path.of(argv[0]);
        try {
            start(dir, dir.getFileName().toString().replace("-proxy", ""));
        } catch (Throwable e) {
            e.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Files.createFile(dir.resolve("ready"));
        Thread.currentThread().join();
    }

    private static void start(Path dir, String name) throws Exception {
        Path cluster = dir.resolveSibling(name);
        Properties set = new Properties();
        set.put("clusterName", name);
        set.put("bindAddress", LOOPBACK);
        set.put("advertisedAddress", LOOPBACK);
        set.put("servicePort", read(dir.resolve("ports")).get("proxy"));
        set.put("brokerServiceURL", "pulsar://" + LOOPBACK + ":" + read(cluster.resolve("ports")).get("broker"));
        String adminPort = read(dir.resolve("ports")).getProperty("http");
        if (adminPort != null) {
            set.put("webServicePort", adminPort);
            set.put("brokerWebServiceURL", "http://" + LOOPBACK + ":" + read(cluster.resolve("ports")).get("http"));
        }
        set.put("brokerProxyAllowedIPAddresses", LOOPBACK);
        set.put("brokerProxyAllowedTargetPorts", "*");
        Authentication own = AuthenticationDisabled.INSTANCE;
        String secret = read(cluster.resolve("settings")).getProperty("secret");
        if (secret != null) {
            set.put("authenticationEnabled", "true");
            set.put("authenticationProviders", AuthenticationProviderToken.class.getName());
            set.put("tokenSecretKey", "file://" + secret);
            set.put("forwardAuthorizationCredentials", "true");
            var key = AuthTokenUtils.decodeSecretKey(Files.readAllBytes(Path.of(secret)));
            own = new AuthenticationToken(AuthTokenUtils.createToken(key, ROLE, Optional.empty()));
        }
        read(dir.resolve("settings")).forEach((key, value) -> set.put(key.toString().substring("conf.".length()), value));
        ProxyConfiguration conf = PulsarConfigurationLoader.create(set, ProxyConfiguration.class);
        var logins = new AuthenticationService(PulsarConfigurationLoader.convertFrom(conf));
        new ProxyService(conf, logins, own).start();
        if (adminPort != null) {
            // Only the proxy's starter may create the handler, and that needs the jars of a whole distribution.
            var handler = Class.forName("org.apache.pulsar.proxy.server.AdminProxyHandler").getDeclaredConstructors()[0];
            handler.setAccessible(true);
            WebServer server = new WebServer(conf, logins);
            server.addServlet("/admin", new ServletHolder((Servlet) handler.newInstance(conf, null, own)));
            server.start();
        }
    }

    /** Lines of {@code K=V}; none if there is no file. */
    private static Properties read(Path file) throws IOException {
        Properties found = new Properties();
        if (Files.exists(file)) {
            try (var lines = Files.newBufferedReader(file)) {
                found.load(lines);
            }
        }
        return found;
    }
}

import java.util.ArrayList;
import java.util.List;
import java.util.Map;

/** Links with faults to brokers, by the numbers that {@code open} answers. */
final class Proxies {
    private final Tool tool;
    private final List<Proxy> open = new ArrayList<>();

    Proxies(Tool tool) {
        this.tool = tool;
    }

    Object run(List<String> words) throws Exception {
        if (words.get(0).equals("open")) {
            String target = words.get(1);
            Proxy proxy = new Proxy(tool.port(target, target.endsWith("-proxy") ? "proxy" : "broker"));
            open.add(proxy);
            return Map.of("id", open.size() - 1, "broker", "pulsar://127.0.0.1:" + proxy.port());
        }
        Proxy proxy = open.get(Integer.parseInt(words.get(0)));
        switch (words.get(1)) {
            case "cut" -> proxy.cut(false);
            case "refuse" -> proxy.cut(true);
            case "mend" -> proxy.mend();
            case "cut-at" -> proxy.cutAtSend(Integer.parseInt(words.get(2)));
            case "spoil" -> proxy.spoilSend(Integer.parseInt(words.get(2)));
            case "swallow" -> proxy.swallowReceipts(Integer.parseInt(words.get(2)));
            case "limit" -> proxy.limit(Long.parseLong(words.get(2)));
            case "seen" -> {
                return proxy.seen();
            }
            default -> throw new IllegalArgumentException(words.get(1));
        }
        return null;
    }
}

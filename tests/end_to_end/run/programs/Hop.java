import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.net.URI;

/** Responds on port 8080 with "java", and the response of the URL in its argument. */
public class Hop {
  public static void main(String[] arguments) throws Exception {
    var server = HttpServer.create(new InetSocketAddress(8080), 0);
    server.createContext("/", exchange -> {
      try (exchange; var next = URI.create(arguments[0]).toURL().openStream()) {
        exchange.sendResponseHeaders(200, 0);
        exchange.getResponseBody().write("java ".getBytes());
        next.transferTo(exchange.getResponseBody());
      }
    });
    server.start();
  }
}
